use std::future::pending;
use std::num::NonZeroU8;

use inkfast_protocol::messages::{OpenSession, kind};
use inkfast_protocol::{Entry, EntryHeader, EntryId, LedgerId, Refusal};
use inkfast_wire::{Frame, Peer, Service, Stream};
use tokio::sync::mpsc;
use tokio::time::{Duration, timeout};

use super::*;

/// The longest time that a test waits for an event.
const PATIENCE: Duration = Duration::from_secs(30);

/// A bookie that answers the first frame of a stream, and then takes nothing more.
#[derive(Clone)]
struct StuckBookie {
    response: Option<Frame>,
}

impl Service for StuckBookie {
    async fn serve(&self, _: Arc<Peer>, mut stream: Stream) {
        if let Some(response) = &self.response {
            stream.receiver.next().await.unwrap();
            stream.sender.send(response).await.unwrap();
        }
        pending().await
    }
}

/// Opens an add session at the only bookie of a cluster.
fn open_session(bookies: &Bookies, queue: &SendQueue) -> mpsc::UnboundedReceiver<AddEvent> {
    let (sender, events) = mpsc::unbounded_channel();
    let on_event = Arc::new(move |event| drop(sender.send(event)));
    let session = AddSession::single(OpenSession::default(), queue, on_event);
    bookies.open_session(test_bookie::BOOKIE, session);
    events
}

fn entry(id: u64, payload_bytes: usize) -> Entry {
    let header = EntryHeader {
        ledger: LedgerId::new(7).unwrap(),
        entry: EntryId::new(id),
        last_add_confirmed: EntryId::new(id).previous(),
        length: 0,
        written_at_ms: 0,
    };
    Entry::encode(header, &vec![0; payload_bytes])
}

async fn end_of(mut events: mpsc::UnboundedReceiver<AddEvent>) -> Refusal {
    match timeout(PATIENCE, events.recv()).await.expect("the session ends") {
        Some(AddEvent::Ended(refusal)) => refusal,
        _ => panic!("the bookie has stored nothing"),
    }
}

#[tokio::test]
async fn a_bookie_is_given_up_when_the_backlog_exceeds_the_budget() {
    let budgets = Budgets { backlog_bytes: 1 << 20, ..Budgets::default() };
    // So that the bookie is not given up for being late.
    let deadlines = Deadlines { add: 2 * PATIENCE, ..Deadlines::default() };
    let (bookies, _) = test_bookie::start(StuckBookie { response: None }, deadlines, budgets).await;
    let queue = SendQueue::single();
    let events = open_session(&bookies, &queue);
    let backlog_bytes = || bookies.0.backlog_bytes.load(Ordering::Relaxed);

    for id in 0..20 {
        queue.push(&entry(id, 64 << 10).into(), [0].into_iter().collect());
        // The other replicas have it.
        queue.confirm(EntryId::new(id));
        bookies.bound_backlog();
    }
    assert!(backlog_bytes() > 1 << 20, "{}", backlog_bytes());
    end_of(events).await;
    assert_eq!(backlog_bytes(), 0);
}

#[tokio::test]
async fn a_bookie_is_given_up_when_it_acknowledges_nothing_in_time() {
    let deadlines = Deadlines { add: Duration::from_millis(200), ..Deadlines::default() };
    let bookie = StuckBookie { response: None };
    let (bookies, _) = test_bookie::start(bookie, deadlines, Budgets::default()).await;
    let queue = SendQueue::single();
    let events = open_session(&bookies, &queue);
    queue.push_copy(entry(0, 10));
    end_of(events).await;
}

#[tokio::test]
async fn a_refused_stream_decides_nothing_about_its_ledgers() {
    let refused = Refusal::BadRequest("too many sessions".to_owned()).to_message();
    let response = Some(Frame::message(kind::REFUSED, &refused));
    let (deadlines, budgets) = Default::default();
    let (bookies, _) = test_bookie::start(StuckBookie { response }, deadlines, budgets).await;
    let queue = SendQueue::single();
    let events = open_session(&bookies, &queue);
    queue.push_copy(entry(0, 10));
    let refusal = end_of(events).await;
    assert!(matches!(refusal, Refusal::Unknown(_)), "{refusal}");
}

/// Passes on the bodies of the entry frames that it gets.
#[derive(Clone)]
struct Recorder(mpsc::UnboundedSender<bytes::Bytes>);

impl Service for Recorder {
    async fn serve(&self, _: Arc<Peer>, mut stream: Stream) {
        while let Ok(Some(frame)) = stream.receiver.next().await {
            if frame.kind == kind::ENTRY {
                self.0.send(frame.body).unwrap();
            }
        }
    }
}

#[tokio::test]
async fn consecutive_entries_are_sent_as_one_run() {
    let (sender, mut bodies) = mpsc::unbounded_channel();
    let (bookies, _) =
        test_bookie::start(Recorder(sender), Deadlines::default(), Budgets::default()).await;
    let queue = SendQueue::single();
    let _events = open_session(&bookies, &queue);
    for id in 0..5 {
        let header = EntryHeader { last_add_confirmed: None, ..*entry(id, 0).header() };
        queue.push_copy(Entry::encode(header, b""));
    }
    let body = timeout(PATIENCE, bodies.recv()).await.unwrap().unwrap();
    assert_eq!(inkfast_protocol::Run::decode(body).unwrap().count(), 5);
}

/// Passes on the number of the stream in which a session begins or ends, and the ledger of one that begins.
#[derive(Clone)]
struct SessionRecorder(Arc<AtomicU32>, mpsc::UnboundedSender<(u32, Option<u64>)>);

impl Service for SessionRecorder {
    async fn serve(&self, _: Arc<Peer>, mut stream: Stream) {
        let number = self.0.fetch_add(1, Ordering::Relaxed);
        while let Ok(Some(frame)) = stream.receiver.next().await {
            let ledger = match frame.kind {
                kind::OPEN_SESSION => Some(frame.decode::<OpenSession>().unwrap().ledger),
                kind::CLOSE_SESSION => None,
                _ => continue,
            };
            let _ = self.1.send((number, ledger));
        }
    }
}

#[tokio::test]
async fn no_session_goes_to_an_earlier_stream_than_the_one_before_it() {
    let (sender, mut frames) = mpsc::unbounded_channel();
    let budgets = Budgets::default().with_connections(NonZeroU8::MIN);
    let bookie = SessionRecorder(Arc::default(), sender);
    let (bookies, _catalog) = test_bookie::start(bookie, Deadlines::default(), budgets).await;
    let open = |ledger| {
        let request = OpenSession { ledger, ..OpenSession::default() };
        bookies.write_back(test_bookie::BOOKIE, request, drop)
    };
    let mut stream_of = async |ledger| loop {
        let (stream, found) = timeout(PATIENCE, frames.recv()).await.unwrap().unwrap();
        if found == ledger {
            return stream;
        }
    };

    // In tests, a stream has three sessions.
    let mut queues = Vec::from_iter((0..4).map(open));
    let second = stream_of(Some(3)).await;
    queues.remove(0);
    assert_ne!(stream_of(None).await, second);
    queues.push(open(4));
    assert_eq!(stream_of(Some(4)).await, second);
}

/// A bookie that reports the peer of each stream. The streams of one connection have the same.
#[derive(Clone)]
struct ReportingBookie(mpsc::Sender<Arc<Peer>>);

impl Service for ReportingBookie {
    async fn serve(&self, peer: Arc<Peer>, _stream: Stream) {
        self.0.send(peer).await.unwrap();
        pending().await
    }
}

#[tokio::test]
async fn ledgers_are_spread_over_the_configured_connections() {
    let budgets = Budgets::default().with_connections(NonZeroU8::new(4).unwrap());
    let (sender, mut streams) = mpsc::channel(4);
    let (bookies, _catalog) =
        test_bookie::start(ReportingBookie(sender), Deadlines::default(), budgets).await;
    let write_back = |number: u64| {
        bookies.write_back(
            test_bookie::BOOKIE,
            OpenSession { ledger: 4 * number, ..OpenSession::default() },
            drop,
        )
    };
    let _queues: Vec<_> = (0..20).map(write_back).collect();
    let mut peers = Vec::new();
    // A connection may have several streams.
    while peers.len() < 4 {
        let peer = timeout(PATIENCE, streams.recv()).await.unwrap().unwrap();
        peers.retain(|other| !Arc::ptr_eq(other, &peer));
        peers.push(peer);
    }
}
