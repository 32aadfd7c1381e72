//! Has short ledgers closed, recovered and sometimes deleted at the same moment, while they are written and
//! followed.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::join_all;
use inkfast::ledger::{EntryId, LedgerWriter};
use tokio::time::sleep;

use super::{Session, delete, payload, recover, tail, write};
use crate::oracle::Event;

const ENTRIES_MAX: u64 = 50;
/// The longest time between the first append and the recovery.
const HEAD_START_MS: u64 = 50;
/// The longest time between two appends.
const APPEND_PAUSE_MS: u64 = 2;

pub(super) async fn run(session: Session) {
    while !session.oracle.is_over() {
        session.pause(500).await;
        let Some(writer) = write::create(&session).await else { continue };
        let ledger = writer.id();
        let recovery = async {
            pause(HEAD_START_MS).await;
            // They may find different copies of the last entries, and have to agree.
            join_all((0..2).map(|_| recover::recover(&session, ledger))).await;
            if fastrand::u8(..4) == 0 {
                delete::delete(&session, ledger).await;
            }
        };
        tokio::join!(write_and_close(&session, writer), recovery, tail::follow(&session, ledger));
        session.oracle.count("races of a close and a recovery");
    }
}

/// Appends entries without waiting for them, and closes the ledger while some are unconfirmed.
pub(super) async fn write_and_close(session: &Session, writer: LedgerWriter) {
    let ledger = writer.id();
    let mut in_flight = VecDeque::new();
    for entry in (0..fastrand::u64(1..ENTRIES_MAX)).map(EntryId::new) {
        session.oracle.tell(ledger, &Event::Appended(entry));
        match session.call("append", 40, writer.append(payload(ledger, entry))).await {
            Ok(append) => in_flight.push_back((entry, append)),
            Err(error) => {
                session.failed(ledger, &error).await;
                break;
            }
        }
        pause(APPEND_PAUSE_MS).await;
    }
    let unconfirmed = fastrand::usize(..=in_flight.len());
    while in_flight.len() > unconfirmed
        && write::confirm_next(session, &writer, &mut in_flight).await
    {}
    write::close(session, writer).await;
}

async fn pause(milliseconds_max: u64) {
    sleep(Duration::from_millis(fastrand::u64(..=milliseconds_max))).await;
}
