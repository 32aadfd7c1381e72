//! Force-closing a ledger: an operator closes it although replicas that recovery needs are lost.

use futures::future::join_all;
use inkfast_catalog::Catalog;
use inkfast_protocol::Refusal;
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{BookieId, Entry, EntryId, ForcedEnd, LedgerId, LedgerState};
use tokio::sync::mpsc;

use crate::Error;
use crate::bookies::read_stream::{self, ReadStream};
use crate::bookies::{Connections, denial};
use crate::clock::unix_time_ms;

/// How many entries are read at once to find the last one with an intact replica.
const STEP_ENTRIES: u64 = 32;

/// What is left of a ledger that cannot be recovered.
#[derive(Clone, Debug)]
pub struct Remains {
    metadata: VersionedLedger,
    /// The last readable entry, if any.
    pub last: Option<EntryId>,
    /// The payload bytes of all entries up to that one.
    pub length: u64,
    /// The highest entry known to have been confirmed. Later entries may also have been confirmed.
    pub confirmed: Option<EntryId>,
    /// The bookies of the last ensemble that did not respond. They may have later entries.
    pub missing: Vec<(BookieId, Refusal)>,
}

/// Fences a ledger on all bookies that respond, and finds its last entry there. The ledger must be in
/// recovery.
pub(crate) async fn examine(
    connections: &Connections,
    catalog: &Catalog,
    ledger: LedgerId,
) -> Result<Remains, Error> {
    let metadata = catalog.ledger(ledger).await?;
    if metadata.value.state != LedgerState::InRecovery {
        return Err(Error::Invalid(format!(
            "ledger {ledger} is not in recovery: recover it first"
        )));
    }
    let fragment = metadata.value.last_fragment().clone();
    let asked = fragment.ensemble.iter().map(|bookie| async {
        (*bookie, examine_bookie(connections, *bookie, ledger, fragment.first).await)
    });
    // A fragment begins only after every entry before it is confirmed.
    let before = fragment.first.previous();
    let (length, missing) = (fragment.length_before, Vec::new());
    let mut remains = Remains { metadata, last: before, length, confirmed: before, missing };
    for (bookie, found) in join_all(asked).await {
        match found {
            Ok((confirmed, last)) => {
                remains.confirmed = remains.confirmed.max(confirmed);
                if let Some(last) = last.filter(|last| Some(last.id()) > remains.last) {
                    remains.last = Some(last.id());
                    remains.length = last.header().length;
                    remains.confirmed = remains.confirmed.max(last.header().last_add_confirmed);
                }
            }
            Err(refusal) => match denial(&refusal) {
                // The bookie may have later entries, and is not lost.
                Some(why) => return Err(Error::PermissionDenied(why.to_owned())),
                None => remains.missing.push((bookie, refusal)),
            },
        }
    }
    Ok(remains)
}

/// Returns the last add confirmed that a bookie knows, and its last entry from `first` on with an
/// intact replica.
async fn examine_bookie(
    connections: &Connections,
    bookie: BookieId,
    ledger: LedgerId,
    first: EntryId,
) -> Result<(Option<EntryId>, Option<Entry>), Refusal> {
    let status = connections.status(bookie, ledger, true, connections.deadlines().add).await?;
    let confirmed = status.last_add_confirmed.map(EntryId::new);
    let mut end = status.last_entry.map(EntryId::new);
    while let Some(last) = end.filter(|last| *last >= first) {
        let from = first.max(EntryId::new(last.get().saturating_sub(STEP_ENTRIES - 1)));
        let entries = (from.get()..=last.get()).map(EntryId::new).collect();
        if let Some(found) = last_copy(connections, bookie, ledger, entries).await? {
            return Ok((confirmed, Some(found)));
        }
        end = from.previous();
    }
    Ok((confirmed, None))
}

/// Returns the last of some entries that a bookie has an intact replica of.
async fn last_copy(
    connections: &Connections,
    bookie: BookieId,
    ledger: LedgerId,
    entries: Vec<EntryId>,
) -> Result<Option<Entry>, Refusal> {
    let deadline = connections.deadlines().read;
    let stream = ReadStream { bookie, ledger, fence: true, deadline };
    let (requests, requested) = mpsc::channel(1);
    // A new queue is not full.
    let _ = requests.try_send(entries);
    drop(requests);
    let (sender, mut responses) = mpsc::channel(1);
    let reading = read_stream::run(connections.clone(), stream, requested, sender);
    let found = async {
        let mut found = None;
        while let Some(responses) = responses.recv().await {
            for response in responses {
                match response.copy {
                    Ok(entry) => found = Some(entry),
                    Err(refusal) if response.is_unresponsive || denial(&refusal).is_some() => {
                        return Err(refusal);
                    }
                    Err(_) => {}
                }
            }
        }
        Ok(found)
    };
    tokio::join!(reading, found).1
}

/// Closes a ledger after its last readable entry.
pub(crate) async fn close(
    catalog: &Catalog,
    remains: &Remains,
    by: &str,
    doubt: String,
) -> Result<VersionedLedger, Error> {
    let Remains { metadata, last, length, .. } = remains;
    let mut known = metadata.clone();
    let mut closed = known.value.clone();
    closed.state = LedgerState::Closed { last: *last, length: *length };
    let forced_end = ForcedEnd { by: by.to_owned(), at_ms: unix_time_ms(), doubt };
    closed.forced_end = Some(Box::new(forced_end));
    let ledger = closed.ledger;
    match catalog.replace(&mut known, metadata.version, closed).await? {
        CasOutcome::Won(_) => Ok(known),
        CasOutcome::Lost => Err(Error::Invalid(format!(
            "ledger {ledger} was modified concurrently: recover it again"
        ))),
        CasOutcome::Unknown => Err(Error::TimedOut { what: format!("closing ledger {ledger}") }),
    }
}
