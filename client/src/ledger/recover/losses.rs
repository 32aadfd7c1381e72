//! Finds the entries of a ledger that no bookie has. This is the only place that decides that an entry is lost.
//!
//! It asks only the ledger's bookies. Another one, such as the source of an earlier move, keeps its replica until the
//! ledger is deleted, and `inkfast doctor` can dump that.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_protocol::lost::{Collector, LostEntries};
use inkfast_protocol::{BookieId, EntryId, LedgerIdentity, LedgerMetadata, Refusal};
use tokio::sync::mpsc;

use crate::Error;
use crate::bookies::recovery_stream::{self, ReadResponse, RecoveryStream};
use crate::bookies::{Connections, denial};

/// How many entries are examined together.
const BATCH_ENTRIES: usize = 4096;

/// The bookies of a ledger, as far as they have responded.
struct Search<'a> {
    connections: &'a Connections,
    ledger: &'a LedgerMetadata,
    /// The bookies that could not tell what they have. They are not asked again.
    silent: BTreeMap<BookieId, Refusal>,
}

/// Returns the lost entries up to `last`, and the silent bookies that may have the only replica of another entry.
///
/// An entry that any bookie returns is not lost, even if it was given up earlier. Silence counts only for the bookies
/// that are `gone`: an admin has given them up.
pub(super) async fn find(
    connections: &Connections,
    ledger: &LedgerMetadata,
    last: Option<EntryId>,
    gone: BTreeSet<BookieId>,
) -> Result<(LostEntries, Vec<(BookieId, Refusal)>), Error> {
    let mut search = Search { connections, ledger, silent: BTreeMap::new() };
    let accepted_losses = ledger.lost_entries();
    let mut collector = Collector::new(ledger);
    let mut awaited_bookies = BTreeSet::new();

    let mut entries = (0..EntryId::after(last).get()).map(EntryId::new).peekable();
    while entries.peek().is_some() {
        let batch: Vec<_> = entries.by_ref().take(BATCH_ENTRIES).collect();
        let mut unread = search.unread(batch.clone()).await?;
        for entry in batch {
            let is_lost = match unread.remove(&entry) {
                // A bookie has returned the entry.
                None => false,
                // The entry was given up earlier, and stays lost.
                Some(_) if accepted_losses.contains(entry) => true,
                // The entry is lost only if every bookie that may still have it is gone.
                Some(mut possible_holders) => {
                    possible_holders.retain(|bookie| !gone.contains(bookie));
                    awaited_bookies.extend(possible_holders.iter().copied());
                    possible_holders.is_empty()
                }
            };
            collector.push(is_lost);
        }
    }

    // A silent bookie matters only if it may have an entry that no other bookie has returned.
    search.silent.retain(|bookie, _| awaited_bookies.contains(bookie));
    Ok((collector.finish(), search.silent.into_iter().collect()))
}

impl Search<'_> {
    /// Reads entries, and returns those that no bookie has returned, each with the bookies that may still have it.
    async fn unread(
        &mut self,
        entries: Vec<EntryId>,
    ) -> Result<BTreeMap<EntryId, Vec<BookieId>>, Error> {
        let ledger = self.ledger;
        // At first, every bookie of an entry's write set may have the entry.
        let mut unread = BTreeMap::new();
        for entry in entries {
            let ensemble = &ledger.fragment_of(entry).ensemble;
            let write_set = ledger.replication.write_set(entry.get());
            let holders: Vec<_> = write_set.map(|place| ensemble[place]).collect();
            unread.insert(entry, holders);
        }

        let bookies: BTreeSet<_> = unread.values().flatten().copied().collect();
        for bookie in bookies {
            if self.silent.contains_key(&bookie) {
                continue;
            }
            let entries_to_ask = unread
                .iter()
                .filter(|(_, holders)| holders.contains(&bookie))
                .map(|(entry, _)| *entry)
                .collect();
            let on_response = |ReadResponse { entry, copy, is_unresponsive }| match copy {
                Ok(copy) => {
                    // The bookie may have returned a run. Each part of it is one entry.
                    for part in copy.parts() {
                        unread.remove(&part.header().entry);
                    }
                }
                Err(refusal) if refusal.is_missing() && !is_unresponsive => {
                    if let Some(holders) = unread.get_mut(&entry) {
                        holders.retain(|holder| *holder != bookie);
                    }
                }
                Err(refusal) => {
                    // The bookie cannot tell whether it has the entry, so it remains a possible holder.
                    self.silent.insert(bookie, refusal);
                }
            };
            read(self.connections, bookie, ledger.into(), entries_to_ask, on_response).await;
        }

        // A missing permission says nothing about the entries, so it fails the search.
        match self.silent.values().find_map(denial) {
            Some(why) => Err(Error::PermissionDenied(why.to_owned())),
            None => Ok(unread),
        }
    }
}

/// Reads entries from one bookie, and passes on each response.
pub(super) async fn read(
    connections: &Connections,
    bookie: BookieId,
    ledger: LedgerIdentity,
    entries: Vec<EntryId>,
    mut visit: impl FnMut(ReadResponse),
) {
    if entries.is_empty() {
        return;
    }

    let stream =
        RecoveryStream { bookie, ledger, fence: false, deadline: connections.deadlines().read };
    let (requests, request_receiver) = mpsc::channel(1);
    // The send cannot fail, because the queue is new.
    let _ = requests.try_send(entries);
    // Closing the queue lets the stream end after this one request.
    drop(requests);

    let (sender, mut responses) = mpsc::channel::<Vec<_>>(1);
    let visiting = async {
        while let Some(batch) = responses.recv().await {
            for response in batch {
                visit(response);
            }
        }
    };
    // Only a recovery's deadline depends on the time of a transfer.
    let transferred_at = recovery_stream::TransferTime::default();
    let reading =
        recovery_stream::run(connections.clone(), stream, request_receiver, sender, transferred_at);
    tokio::join!(reading, visiting);
}
