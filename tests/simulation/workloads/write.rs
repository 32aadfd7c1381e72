//! Creates ledgers and appends to them. Some writers close their ledger, and others just vanish.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join;
use inkfast::Error;
use inkfast::ledger::{CreateOptions, EntryAppend, EntryId, LedgerWriter};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::{RETRY_PAUSE, Session, payload};
use crate::oracle::Event;

/// How many ledgers [`run_many`] writes at once.
const MANY: usize = 30;
/// Nearly as much as a user may store with a ledger.
const CUSTOM_BYTES_MAX: usize = 60_000;

/// Writes one ledger after the other.
pub(super) async fn run(session: Session) {
    while !session.oracle.is_over() {
        if let Some(writer) = create(&session).await {
            let window = if fastrand::bool() { 1 } else { fastrand::usize(2..200) };
            write(&session, writer, fastrand::u64(..3000), window).await;
        }
        session.pause(500).await;
    }
}

/// Writes few entries to each of many ledgers at once.
pub(super) async fn run_many(session: Session) {
    while !session.oracle.is_over() {
        let mut writers = JoinSet::new();
        for _ in 0..MANY {
            let session = session.clone();
            writers.spawn(async move {
                let Some(writer) = create(&session).await else { return };
                write(&session, writer, fastrand::u64(..20), 1).await;
            });
        }
        writers.join_all().await;
        session.pause(5000).await;
    }
}

pub(super) async fn create(session: &Session) -> Option<LedgerWriter> {
    // A few make the state of the metastore large.
    let custom_bytes = if fastrand::u8(..8) == 0 { fastrand::usize(..CUSTOM_BYTES_MAX) } else { 0 };
    let custom = BTreeMap::from([("padding".to_owned(), vec![7; custom_bytes].into())]);
    let options = CreateOptions::default()
        .with_replication(session.any_replication())
        .with_custom_metadata(custom)
        .with_request(Uuid::from_u128(fastrand::u128(..)));
    let create =
        || session.call("create_ledger", 50, session.client.create_ledger(options.clone()));
    let mut created = match fastrand::u8(..32) {
        // Some callers ask twice.
        0 => match join(create(), create()).await {
            (Ok(writer), Ok(_)) => {
                let twice = format!("ledger {} was created, and again", writer.id());
                session.oracle.violation(twice);
                return None;
            }
            (first, second) => first.or(second),
        },
        // Others lose patience, and ask again.
        1 | 2 => match timeout(Duration::from_millis(fastrand::u64(..30)), create()).await {
            Ok(created) => created,
            Err(_) => create().await,
        },
        _ => create().await,
    };
    // The first call may have created it.
    if created.is_err() && !session.oracle.is_over() {
        sleep(RETRY_PAUSE).await;
        created = create().await;
    }
    match created {
        Ok(writer) => {
            session.oracle.tell(writer.id(), &Event::Created);
            Some(writer)
        }
        Err(error) => {
            if !matches!(error, Error::NotEnoughBookies(_)) && !error.is_metastore_unavailable() {
                session.oracle.violation(format!("a ledger was not created: {error}"));
            }
            session.pause(500).await;
            None
        }
    }
}

/// Appends entries with at most `window` of them in flight.
async fn write(session: &Session, writer: LedgerWriter, count: u64, window: usize) {
    let ledger = writer.id();
    // A writer that pauses waits for each entry, so that it is told of progress.
    let pause_ms = if window == 1 { fastrand::u64(..200) } else { 0 };
    let mut in_flight = VecDeque::new();
    let mut next = EntryId::FIRST;
    while next.get() < count && !session.oracle.is_over() {
        // Told before the call: a reader may see the entry before the call returns.
        session.oracle.tell(ledger, &Event::Appended(next));
        let append = writer.append(payload(ledger, next));
        match session.call("append", 40, append).await {
            Ok(append) => in_flight.push_back((next, append)),
            Err(error) => return session.failed(ledger, &error).await,
        }
        next = next.next();
        while in_flight.len() >= window {
            if !confirm_next(session, &writer, &mut in_flight).await {
                return;
            }
        }
        if pause_ms > 0 {
            session.pause(pause_ms).await;
        }
    }
    // Some vanish here, with entries in flight, and without closing.
    if fastrand::u8(..4) == 0 {
        return;
    }
    while !in_flight.is_empty() {
        if !confirm_next(session, &writer, &mut in_flight).await {
            return;
        }
    }
    close(session, writer).await;
}

pub(super) async fn close(session: &Session, writer: LedgerWriter) {
    let ledger = writer.id();
    match session.call("close", 70, writer.close_at_last_add_confirmed()).await {
        Ok(last) => session.oracle.tell(ledger, &Event::Ended(last)),
        Err(error) => session.failed(ledger, &error).await,
    }
}

/// Waits for an entry in flight, mostly the first, and expects all lower ones to be confirmed with
/// it. Returns false if it failed.
pub(super) async fn confirm_next(
    session: &Session,
    writer: &LedgerWriter,
    in_flight: &mut VecDeque<(EntryId, EntryAppend)>,
) -> bool {
    let index = if fastrand::u8(..8) == 0 { fastrand::usize(..in_flight.len()) } else { 0 };
    let ledger = writer.id();
    let (entry, append) = &mut in_flight[index];
    let entry = *entry;
    // The deadline begins again when a lower entry is confirmed, which may be just before its end.
    let seconds = if index == 0 { 45 } else { 75 };
    let confirmed = session.call("confirmation", seconds, append).await;
    if let Err(error) = &confirmed {
        session.failed(ledger, error).await;
        return false;
    }
    for (lower, append) in in_flight.drain(..=index) {
        if lower != entry && !matches!(append.now_or_never(), Some(Ok(id)) if id == lower) {
            session.oracle.violation(format!("{entry} was confirmed before {lower}"));
        }
        session.oracle.tell(ledger, &Event::Confirmed(lower));
    }
    if confirmed.ok() != Some(entry) || writer.last_add_confirmed() < Some(entry) {
        session.oracle.violation(format!("entry {entry} of {ledger} was confirmed as another"));
    }
    session.oracle.note_progress(session.machine);
    true
}
