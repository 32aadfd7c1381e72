//! Follows ledgers while they are written.

use std::pin::Pin;
use std::time::Duration;

use futures::future::{join, join_all};
use futures::{Stream, StreamExt};
use inkfast::Error;
use inkfast::ledger::{Entry, LedgerId};
use tokio::time::{sleep, timeout};

use super::{RETRY_PAUSE, Session, race, read, recover, write};
use crate::oracle::Event;
use crate::world::elapsed;

/// How long a follower waits for an entry before it has the ledger closed or looks for another one.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a follower may have to wait for the next entry of a closed ledger, or for its end: longer
/// than things go wrong.
const CLOSED_SECONDS: u64 = 90;

/// How many ledgers the final check follows at once: more than a connection has streams at first.
const MANY: usize = 150;

type Entries = Pin<Box<dyn Stream<Item = Result<Entry, Error>> + Send>>;

pub(super) async fn run(session: Session) {
    while !session.oracle.is_over() {
        session.pause(500).await;
        if let Some(ledger) = session.oracle.any_ledger() {
            follow(&session, ledger).await;
        }
    }
}

/// Writes many ledgers at once, and follows them all.
pub(crate) async fn check(session: Session) {
    let follow = async || {
        let Some(writer) = write::create(&session).await else { return };
        let ledger = writer.id();
        let writing = async {
            // Meanwhile, others are followed too.
            sleep(RETRY_PAUSE).await;
            race::write_and_close(&session, writer).await;
        };
        Box::pin(join(writing, follow(&session, ledger))).await;
    };
    join_all((0..MANY).map(|_| follow())).await;
}

/// Follows a ledger to its end, or until nothing comes for a while.
pub(super) async fn follow(session: &Session, ledger: LedgerId) {
    let Some(reader) = read::open(session, ledger).await else { return };
    let mut entries: Entries = Box::pin(reader.tail(inkfast::ledger::EntryId::FIRST));
    let mut previous = None;
    let mut stops = fastrand::u8(..8) == 0;
    while let Some(next) = next(session, ledger, &mut entries).await {
        match next {
            Some(Ok(entry)) => {
                session.oracle.tell(ledger, &Event::Read { previous, entry: &entry });
                session.oracle.count("entries tailed");
                previous = Some(entry.id());
                if stops && fastrand::u8(..50) == 0 {
                    stops = false;
                    wait_for_end(session, ledger).await;
                }
            }
            Some(Err(error)) => return session.failed(ledger, &error).await,
            None => {
                session.oracle.tell(ledger, &Event::Ended(previous));
                return session.oracle.count("tails ended");
            }
        }
    }
}

/// Waits for the next item of a tail. Returns none if the ledger stays open and nothing comes.
async fn next(
    session: &Session,
    ledger: LedgerId,
    entries: &mut Entries,
) -> Option<Option<Result<Entry, Error>>> {
    if let Ok(next) = timeout(PATIENCE, entries.next()).await {
        return Some(next);
    }
    let has_ended = session.oracle.has_ended(ledger)
        || fastrand::bool() && recover::recover(session, ledger).await;
    if !has_ended {
        return None;
    }
    Some(session.call("tail of a closed ledger", CLOSED_SECONDS, entries.next()).await)
}

/// Takes nothing until the ledger is closed, or for as long as patience lasts.
async fn wait_for_end(session: &Session, ledger: LedgerId) {
    let end = elapsed() + PATIENCE;
    while !session.oracle.has_ended(ledger) && elapsed() < end {
        sleep(RETRY_PAUSE).await;
    }
}
