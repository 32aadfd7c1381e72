//! Range requests to a bookie that sends no entry.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use inkfast_protocol::messages::{OpenPush, kind};
use inkfast_protocol::reader::{Request, RequestId};
use inkfast_protocol::{BookieId, EntryId, LedgerIdentity, Stripes};
use inkfast_wire::{Frame, Peer, Service, Stream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::range_stream::{RangeEvent, RangeStream};
use super::{Bookies, test_bookie};
use crate::{Budgets, Deadlines, test_ledger};

/// The longest time that a test waits for an event.
const PATIENCE: Duration = Duration::from_secs(30);

/// Reports the first entry of each request. If it is busy, it keeps saying so, and otherwise it is silent.
#[derive(Clone)]
struct StuckBookie {
    requested: mpsc::UnboundedSender<u64>,
    is_busy: bool,
}

impl Service for StuckBookie {
    async fn serve(&self, _: Arc<Peer>, mut stream: Stream) {
        let Ok(Some(frame)) = stream.receiver.next().await else { return };
        // The test may have ended.
        let _ = self.requested.send(frame.decode::<OpenPush>().unwrap().from);
        let notice = Frame { kind: kind::BUSY, body: Vec::new().into() };
        while self.is_busy && stream.sender.send(&notice).await.is_ok() {
            sleep(Duration::from_millis(10)).await;
        }
        pending().await
    }
}

struct Setup {
    bookies: Bookies,
    ledger: LedgerIdentity,
    requested: mpsc::UnboundedReceiver<u64>,
    event: mpsc::Sender<(RequestId, RangeEvent)>,
    events: mpsc::Receiver<(RequestId, RangeEvent)>,
}

impl Setup {
    async fn new(deadlines: Deadlines, is_busy: bool) -> Self {
        let (sender, requested) = mpsc::unbounded_channel();
        let bookie = StuckBookie { requested: sender, is_busy };
        let (bookies, catalog) = test_bookie::start(bookie, deadlines, Budgets::default()).await;
        let ledger = (&test_ledger::create_ledger(&catalog).await.value).into();
        let (event, events) = mpsc::channel(100);
        Self { bookies, ledger, requested, event, events }
    }

    fn request(&self, entry: u64, is_short: bool, hedging_delay: Duration) {
        let request = Request {
            id: entry,
            bookie: test_bookie::BOOKIE,
            from: EntryId::new(entry),
            to: EntryId::new(entry),
            stripes: Stripes::ALL,
            credit: 1 << 20,
            is_short,
        };
        let connections = self.bookies.connections();
        let events = self.event.clone();
        tokio::spawn(
            RangeStream::new(connections, self.ledger, request, hedging_delay, events).run(),
        );
    }

    async fn next_requested(&mut self) -> u64 {
        timeout(PATIENCE, self.requested.recv()).await.expect("a request arrives").unwrap()
    }

    /// Returns how many requests are reported as late before the first one fails.
    async fn hedges_before_failure(&mut self) -> usize {
        let mut hedges = 0;
        loop {
            match timeout(PATIENCE, self.events.recv()).await.expect("a request fails").unwrap() {
                (_, RangeEvent::Late) => hedges += 1,
                (_, RangeEvent::Unresponsive(_)) => return hedges,
                _ => panic!("the bookie has not responded"),
            }
        }
    }
}

#[tokio::test]
async fn long_requests_wait_in_the_client_and_a_short_one_passes_them() {
    let deadlines = Deadlines::default().with_read(2 * PATIENCE);
    let mut setup = Setup::new(deadlines, false).await;
    for entry in 0..40 {
        setup.request(entry, false, Duration::MAX);
    }
    for _ in 0..16 {
        setup.next_requested().await;
    }

    setup.request(1000, true, Duration::MAX);
    assert_eq!(setup.next_requested().await, 1000);
}

#[tokio::test]
async fn few_requests_are_hedged_while_none_succeeds() {
    let mut setup = Setup::new(Deadlines::default(), false).await;
    for entry in 0..40 {
        setup.request(entry, true, Duration::from_millis(10));
    }
    let hedges = setup.hedges_before_failure().await;
    assert!((1..=16).contains(&hedges), "{hedges} hedges");
}

#[tokio::test]
async fn a_request_fails_although_its_bookie_stays_busy() {
    let deadlines = Deadlines::default().with_quorum(Duration::from_secs(2));
    let mut setup = Setup::new(deadlines, true).await;
    setup.request(0, true, Duration::from_millis(100));
    assert_eq!(setup.hedges_before_failure().await, 1);
}

#[tokio::test]
async fn a_request_is_not_hedged_early_on_the_clients_own_full_link() {
    let deadlines = Deadlines::default();
    let mut setup = Setup::new(deadlines, false).await;
    let began = Instant::now();
    for other_bookie in [7, 8].map(Uuid::from_u128).map(BookieId) {
        setup.bookies.connections().read_load().window(other_bookie).on_congested();
    }
    setup.request(0, true, Duration::from_millis(10));
    timeout(PATIENCE, setup.events.recv()).await.expect("the request is late or fails");
    assert!(began.elapsed() >= deadlines.read, "{:?}", began.elapsed());
}
