//! Does what would take more and more memory if the budgets of clients and bookies were not respected:
//! appends large entries without waiting for them, and does not take what it reads.
//!
//! The oracle does not know these ledgers, so no other workload reads or keeps them.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join3;
use inkfast::ledger::{CreateOptions, EntryId, LedgerId};
use tokio::time::{sleep, timeout};

use super::Session;

/// More than the budgets of most clients.
const ENTRIES: usize = 64;
const ENTRY_BYTES: usize = 1_000_000;
/// How long entries are appended while the disks can get full.
const DURATION: Duration = Duration::from_millis(100);
/// How long they are appended in the final check.
const CHECK_DURATION: Duration = Duration::from_secs(10);
/// How long a reader waits for an entry, and how long it holds what it has.
const PATIENCE: Duration = Duration::from_secs(2);

pub(super) async fn run(session: Session) {
    while !session.oracle.is_over() {
        session.pause(30_000).await;
        if let Some(ledger) = write(&session, DURATION).await {
            read(&session, ledger).await;
        }
    }
}

/// Writes several ledgers at once, and then reads them.
pub(crate) async fn check(session: Session) {
    let write = || write(&session, CHECK_DURATION);
    let written: [Option<LedgerId>; 3] = join3(write(), write(), write()).await.into();
    for ledger in written.into_iter().flatten() {
        read(&session, ledger).await;
    }
}

/// Appends entries for a while. Returns their ledger.
async fn write(session: &Session, duration: Duration) -> Option<LedgerId> {
    let writer = session.client.create_ledger(CreateOptions::default()).await.ok()?;
    let appending = async {
        let mut appends = Vec::new();
        for _ in 0..ENTRIES {
            appends.push(writer.append(Bytes::from(vec![7; ENTRY_BYTES])).await);
        }
    };
    // Both the end and an error are as good: the calls may take long while things go wrong.
    let _ = timeout(duration, appending).await;
    Some(writer.id())
}

/// Takes some entries of a tail, then none for a while, and deletes the ledger.
async fn read(session: &Session, ledger: LedgerId) {
    if let Ok(reader) = session.client.open_ledger(ledger).await {
        let mut tail = Box::pin(reader.tail(EntryId::FIRST));
        for _ in 0..fastrand::usize(1..ENTRIES / 2) {
            if timeout(PATIENCE, tail.next()).await.is_err() {
                break;
            }
        }
        sleep(PATIENCE).await;
    }
    session.oracle.count("floods");
    let _ = session.client.delete_ledger(ledger).await;
}
