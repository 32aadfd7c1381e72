//! Accepting a loss: an admin closes a ledger although replicas that recovery needs are lost, or gives up entries of
//! a closed one.

use std::collections::BTreeSet;

use futures::future::join_all;
use inkfast_catalog::Catalog;
use inkfast_protocol::lost::LostEntries;
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{
    BookieId, Entry, EntryId, ForcedEnd, LedgerId, LedgerState, VersionedLedger,
};
use inkfast_protocol::{LedgerIdentity, Refusal};

use super::losses;
use crate::Error;
use crate::bookies::recovery_stream::ReadResponse;
use crate::bookies::{Connections, denial};
use crate::clock::unix_time_ms;

/// How many entries are read at once to find the last one with an intact replica.
const STEP_ENTRIES: u64 = 32;

/// What is left of a ledger that cannot be recovered.
#[derive(Clone, Debug)]
pub struct Remains {
    pub(crate) metadata: VersionedLedger,
    /// The last readable entry, if any.
    pub last: Option<EntryId>,
    /// The payload bytes of all entries up to that one.
    pub length: u64,
    /// The highest entry known to have been confirmed. Later entries may also have been confirmed.
    pub confirmed: Option<EntryId>,
    /// The bookies of the last ensemble that did not store the fence. They may have later entries.
    pub missing: Vec<(BookieId, Refusal)>,
    /// The entries up to the last one that are lost. Those that were given up earlier remain, unless a bookie has
    /// returned them.
    pub lost: LostEntries,
    /// The other bookies that did not respond, and may have the only replica of an entry. Such entries are not lost.
    pub awaited: Vec<(BookieId, Refusal)>,
}

/// What one bookie has at the end of a ledger.
struct ReplicaRemains {
    /// The last add confirmed that the bookie knows.
    confirmed: Option<EntryId>,
    /// The bookie's last intact entry. An error means that it has reported its status, but failed to read its entries.
    last: Result<Option<Entry>, Refusal>,
}

/// Fences a ledger on all bookies that respond, and finds its last entry there. The ledger must be in
/// recovery.
pub(crate) async fn examine(connections: &Connections, ledger: LedgerId) -> Result<Remains, Error> {
    let metadata = connections.catalog().ledger(ledger).await?;
    if metadata.value.state != LedgerState::InRecovery {
        return Err(Error::Invalid(format!(
            "ledger {ledger} is not in recovery: recover it first"
        )));
    }
    let identity = (&metadata.value).into();
    let fragment = metadata.value.last_fragment().clone();

    // Each examination returns the bookie, its replica if it has responded, and its refusal if the fence has failed.
    let examinations = fragment.ensemble.iter().map(|bookie| async {
        let examine = |fence| examine_bookie(connections, *bookie, identity, fragment.first, fence);
        let fence = true;
        match examine(fence).await {
            Ok(replica) => (*bookie, Some(replica), None),
            // A bookie that cannot store the fence may still serve its entries.
            Err(refusal) => {
                let fence = false;
                let replica = examine(fence).await.ok();
                (*bookie, replica, Some(refusal))
            }
        }
    });

    // A fragment begins only after every entry before it is confirmed.
    let last_before_fragment = fragment.first.previous();
    let mut remains = Remains::new(metadata, last_before_fragment, fragment.length_before);
    let mut gone = BTreeSet::new();
    for (bookie, replica, fence_refusal) in join_all(examinations).await {
        if let Some(refusal) = fence_refusal {
            if let Some(why) = denial(&refusal) {
                // A bookie that denies the request is not lost, and may have later entries. So fail instead of giving
                // it up.
                return Err(Error::PermissionDenied(why.to_owned()));
            }
            remains.missing.push((bookie, refusal));
        }

        let Some(ReplicaRemains { confirmed, last }) = replica else {
            gone.insert(bookie);
            continue;
        };
        let last = last.map_err(|why| match denial(&why) {
            Some(why) => Error::PermissionDenied(why.to_owned()),
            None => Error::Invalid(format!(
                "bookie {bookie} has entries of ledger {ledger}, and cannot read them now ({why}): repeat the \
                 command later, or stop that bookie to give them up"
            )),
        })?;

        // The ledger ends at the highest entry that any bookie has. In `max`, `None` is lower than every entry.
        remains.confirmed = remains.confirmed.max(confirmed);
        if let Some(last) = last
            && remains.last.is_none_or(|highest| last.id() > highest)
        {
            remains.last = Some(last.id());
            remains.length = last.header().length;
            remains.confirmed = remains.confirmed.max(last.header().last_add_confirmed);
        }
    }
    remains.with_losses(connections, gone).await
}

/// Finds the lost entries of a closed ledger.
pub(crate) async fn examine_closed(
    connections: &Connections,
    ledger: LedgerId,
) -> Result<Remains, Error> {
    let metadata = connections.catalog().ledger(ledger).await?;
    let LedgerState::Closed { last, length } = metadata.value.state else {
        return Err(Error::Invalid(format!("ledger {ledger} is not closed: recover it first")));
    };

    let gone_bookies = BTreeSet::new();
    Remains::new(metadata, last, length).with_losses(connections, gone_bookies).await
}

impl Remains {
    /// Creates the remains of a ledger that is known to be confirmed up to `last`, with `length` payload bytes.
    fn new(metadata: VersionedLedger, last: Option<EntryId>, length: u64) -> Self {
        Self {
            metadata,
            last,
            length,
            confirmed: last,
            missing: Vec::new(),
            lost: LostEntries::default(),
            awaited: Vec::new(),
        }
    }

    /// Adds the lost entries. The admin gives up the bookies that are `gone` by closing the ledger without them.
    async fn with_losses(
        self,
        connections: &Connections,
        mut gone: BTreeSet<BookieId>,
    ) -> Result<Self, Error> {
        // An admin has already given up the decommissioned bookies.
        for bookie in self.metadata.value.bookies() {
            if connections.catalog().is_decommissioned(bookie).await? {
                gone.insert(bookie);
            }
        }

        let (lost, awaited) =
            losses::find(connections, &self.metadata.value, self.last, gone).await?;
        Ok(Self { lost, awaited, ..self })
    }
}

/// Returns the last add confirmed that a bookie knows, and its last intact entry from `first` on.
///
/// With `fence`, the bookie must first store the fence.
async fn examine_bookie(
    connections: &Connections,
    bookie: BookieId,
    ledger: LedgerIdentity,
    first: EntryId,
    fence: bool,
) -> Result<ReplicaRemains, Refusal> {
    let status = connections.status(bookie, ledger, fence, connections.deadlines().add).await?;
    let confirmed = status.last_add_confirmed.map(EntryId::new);

    // Search backwards from the bookie's last entry, one step at a time.
    let mut last_unsearched = status.last_entry.map(EntryId::new);
    while let Some(last) = last_unsearched
        && last >= first
    {
        let step_first = first.max(EntryId::new(last.get().saturating_sub(STEP_ENTRIES - 1)));
        let entries = (step_first.get()..=last.get()).map(EntryId::new).collect();
        match last_copy(connections, bookie, ledger, entries).await {
            Ok(None) => last_unsearched = step_first.previous(),
            entry_or_refusal => return Ok(ReplicaRemains { confirmed, last: entry_or_refusal }),
        }
    }
    Ok(ReplicaRemains { confirmed, last: Ok(None) })
}

/// Returns the last of some entries that a bookie has an intact replica of.
///
/// Fails if the bookie cannot tell for one of them, because that entry might be the last.
async fn last_copy(
    connections: &Connections,
    bookie: BookieId,
    ledger: LedgerIdentity,
    entries: Vec<EntryId>,
) -> Result<Option<Entry>, Refusal> {
    let mut last_intact = Ok(None);
    let on_response = |response: ReadResponse| match response.copy {
        Ok(copy) if last_intact.is_ok() => last_intact = Ok(copy.entries().last()),
        Err(refusal) if response.is_unresponsive || !refusal.is_missing() => {
            last_intact = Err(refusal)
        }
        // A later copy does not clear an earlier failure.
        Ok(_) => {}
        // The bookie has responded that it has no intact replica of this entry.
        Err(_) => {}
    };
    losses::read(connections, bookie, ledger, entries, on_response).await;
    last_intact
}

/// Stores the lost entries of a ledger. With a `doubt`, also closes the ledger after its last readable entry.
///
/// `by` names the admin. The doubt says why the ledger could not be recovered, and what may be missing.
pub(crate) async fn close(
    catalog: &Catalog,
    remains: &Remains,
    by: &str,
    doubt: Option<String>,
) -> Result<VersionedLedger, Error> {
    let Remains { metadata, last, length, lost, .. } = remains;
    let mut stored = metadata.clone();
    let mut closed = stored.value.clone();
    let ledger = closed.ledger;
    let at_ms = unix_time_ms();

    // A ledger that is not closed needs a doubt, and a closed one must not get one.
    let was_closed = closed.entry_count().is_some();
    let needs_doubt = !was_closed;
    if doubt.is_some() != needs_doubt {
        let call = if was_closed { "accept_losses" } else { "force_end" };
        return Err(Error::Invalid(format!("the remains of ledger {ledger} are for `{call}`")));
    }

    closed.state = LedgerState::Closed { last: *last, length: *length };
    closed.set_lost_entries(lost, by, at_ms);
    if let Some(doubt) = doubt {
        closed.forced_end = Some(Box::new(ForcedEnd { by: by.to_owned(), at_ms, doubt }));
    }

    // If the compare-and-set succeeds, `replace` updates `stored` to the new metadata and version.
    match catalog.replace(&mut stored, metadata.version, closed).await? {
        CasOutcome::Won(_) => Ok(stored),
        CasOutcome::Lost => Err(Error::Invalid(format!(
            "ledger {ledger} was modified concurrently: recover it again"
        ))),
        CasOutcome::Unknown => Err(Error::TimedOut { what: format!("closing ledger {ledger}") }),
    }
}
