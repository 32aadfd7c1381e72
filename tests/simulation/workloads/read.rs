//! Reads what is confirmed of ledgers, while they are written, and later.

use futures::StreamExt;
use inkfast::Error;
use inkfast::internal::ReadEnd;
use inkfast::ledger::{EntryId, LedgerId, LedgerReader, LedgerState};

use super::Session;
use crate::oracle::Event;

pub(super) async fn run(session: Session) {
    while !session.oracle.is_over() {
        session.pause(1000).await;
        let Some(ledger) = session.oracle.any_ledger() else { continue };
        let Some(reader) = open(&session, ledger).await else { continue };
        match find_end(&session, &reader).await.map(|end| end.last) {
            Ok(Some(last)) => {
                if last.get() >= session.oracle.appended(ledger) {
                    session
                        .oracle
                        .violation(format!("{ledger} ends at {last}, which is not written"));
                }
                let first = EntryId::new(fastrand::u64(..=last.get()));
                read(&session, &reader, first, last).await;
            }
            Ok(None) => {}
            Err(error) => session.failed(ledger, &error).await,
        }
    }
}

/// Finds where a read of a ledger ends now.
pub(crate) async fn find_end(session: &Session, reader: &LedgerReader) -> Result<ReadEnd, Error> {
    let confirmed_before = session.oracle.confirmed(reader.id());
    let end = session.call("last_add_confirmed", 40, reader.read_end()).await?;
    if reader.metadata().entry_count().is_none() {
        session.oracle.tell(reader.id(), &Event::OpenEnd { confirmed_before, end });
    }
    Ok(end)
}

/// Opens a ledger, unless that fails.
pub(super) async fn open(session: &Session, ledger: LedgerId) -> Option<LedgerReader> {
    let is_deleted = session.oracle.is_deleted(ledger);
    match session.call("open_ledger", 20, session.client.open_ledger(ledger)).await {
        Ok(_) if is_deleted => {
            session.oracle.violation(format!("ledger {ledger} was deleted, and opened later"));
            None
        }
        Ok(reader) => Some(reader),
        Err(error) => {
            session.failed(ledger, &error).await;
            None
        }
    }
}

/// Reads all of a ledger that has to be closed. Returns whether that succeeded.
pub(super) async fn read_closed(session: &Session, reader: &LedgerReader) -> bool {
    let ledger = reader.id();
    let LedgerState::Closed { last, length } = reader.metadata().state else {
        session.oracle.violation(format!("ledger {ledger} was recovered, and is not closed"));
        return false;
    };
    session.oracle.tell(ledger, &Event::Ended(last));
    let read = match last {
        Some(last) => read(session, reader, EntryId::FIRST, last).await,
        None => Some(0),
    };
    if read.is_some_and(|read| read != length) {
        session.oracle.violation(format!("ledger {ledger} has {read:?} bytes instead of {length}"));
    }
    read.is_some()
}

/// Reads a range of entries. Returns the length of their payloads, or none if not all were read.
pub(super) async fn read(
    session: &Session,
    reader: &LedgerReader,
    first: EntryId,
    last: EntryId,
) -> Option<u64> {
    let ledger = reader.id();
    let mut entries = Box::pin(reader.read(first..=last));
    let mut previous = first.previous();
    let mut length = 0;
    let is_slow = fastrand::u8(..8) == 0;
    loop {
        match session.call("read", 45, entries.next()).await {
            Some(Ok(entry)) => {
                session.oracle.tell(ledger, &Event::Read { previous, entry: &entry });
                previous = Some(entry.id());
                length += entry.payload().len() as u64;
                if is_slow {
                    session.fall_behind().await;
                }
            }
            Some(Err(error)) => {
                session.failed(ledger, &error).await;
                return None;
            }
            None => break,
        }
    }
    if previous != Some(last) {
        session.oracle.violation(format!("a read of ledger {ledger} ended at {previous:?}"));
    }
    Some(length)
}
