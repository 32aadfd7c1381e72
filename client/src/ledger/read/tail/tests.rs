use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use inkfast_protocol::messages::{FenceStatus, OpenPush, kind};
use inkfast_protocol::{EntryHeader, EntryId, LedgerId, RunBuilder};
use inkfast_wire::{Frame, Peer, Service, Stream};
use tokio::time::timeout;

use crate::bookies::test_bookie;
use crate::ledger::read::LedgerReader;
use crate::{Budgets, Deadlines, test_ledger};

/// Has one confirmed entry, but says so only when it is asked, and pushes it only on later streams.
#[derive(Clone, Default)]
struct QuietBookie {
    was_asked: Arc<AtomicBool>,
}

impl Service for QuietBookie {
    async fn serve(&self, _: Arc<Peer>, mut stream: Stream) {
        let Ok(Some(frame)) = stream.receiver.next().await else { return };
        if frame.kind == kind::FENCE {
            self.was_asked.store(true, Ordering::SeqCst);
            let status = FenceStatus { last_add_confirmed: Some(0), ..FenceStatus::default() };
            stream.sender.send(&Frame::message(kind::FENCE_STATUS, &status)).await.unwrap();
        } else if self.was_asked.load(Ordering::SeqCst) {
            let ledger = LedgerId::new(frame.decode::<OpenPush>().unwrap().ledger).unwrap();
            stream.sender.send(&first_entry(ledger)).await.unwrap();
        }
        pending().await
    }
}

fn first_entry(ledger: LedgerId) -> Frame {
    let header = EntryHeader {
        ledger,
        entry: EntryId::FIRST,
        last_add_confirmed: None,
        length: 5,
        written_at_ms: 0,
    };
    let mut builder = RunBuilder::default();
    builder.push(header, b"first", drop);
    Frame { kind: kind::ENTRY, body: builder.finish().unwrap().bytes().clone() }
}

#[tokio::test]
async fn a_quiet_tail_asks_for_the_last_add_confirmed() {
    let (bookies, catalog) =
        test_bookie::start(QuietBookie::default(), Deadlines::default(), Budgets::default()).await;
    let ledger = test_ledger::create_ledger(&catalog).await;
    let mut entries = LedgerReader::new(bookies.connections().clone(), ledger).tail(EntryId::FIRST);
    let first = timeout(Duration::from_secs(40), entries.next()).await.expect("the tail asks");
    assert_eq!(first.unwrap().unwrap().payload(), "first");
}
