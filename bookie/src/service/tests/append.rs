//! Streams of adds with several sessions.

use inkfast_disk::{MinFree, Space, Unsynced};
use inkfast_protocol::messages::{
    Added, SESSIONS_MAX, SessionRefused, encode_number, encode_session,
};

use super::*;
use crate::service::append::{AddStream, FRAMES_MAX};

/// A frame that a bookie sends on a stream of adds.
#[derive(Debug, PartialEq, Eq)]
enum AddEvent {
    /// Session, first and last entry.
    Added(u32, u64, u64),
    Refused(u32, String),
    /// The whole stream is refused.
    StreamRefused(String),
}

/// The client's end of a stream of adds to a bookie.
pub(super) struct Client {
    _pair: Pair,
    stream: Stream,
}

impl Client {
    pub(super) async fn new(directories: LedgerDirectories) -> Self {
        let pair = Pair::new(BookieService::new(directories, LedgerAccess::default())).await;
        let stream = pair.connection.open_stream().await.unwrap();
        Self { _pair: pair, stream }
    }

    async fn send(&mut self, frame: Frame) {
        self.stream.sender.send(&frame).await.unwrap();
    }

    pub(super) async fn open(&mut self, session: u32, ledger: u64) {
        let open = OpenSession { session, ledger, ..recovery_session() };
        self.send(Frame::message(kind::OPEN_SESSION, &open)).await;
    }

    async fn close(&mut self, session: u32) {
        self.send(session_frame(kind::CLOSE_SESSION, session)).await;
    }

    /// Sends entries of a ledger in a session.
    pub(super) async fn add(
        &mut self,
        session: u32,
        ledger: u64,
        ids: impl IntoIterator<Item = u64>,
    ) {
        self.send(session_frame(kind::SESSION, session)).await;
        for id in ids {
            let body = entry(ledger, id, 1000).encoded();
            self.send(Frame { kind: kind::ENTRY, body }).await;
        }
    }

    async fn event(&mut self) -> AddEvent {
        let next = timeout(Duration::from_secs(20), self.stream.receiver.next());
        let frame = next.await.expect("a frame arrives").unwrap().expect("the stream continues");
        match frame.kind {
            kind::ADDED => {
                let Added { session, first, last } = Added::decode(&frame.body).unwrap();
                AddEvent::Added(session, first.get(), last.get())
            }
            kind::SESSION_REFUSED => {
                let SessionRefused { session, refused } = frame.decode().unwrap();
                AddEvent::Refused(session, Refusal::from_message(refused).to_string())
            }
            kind::REFUSED => {
                let refusal = Refusal::from_message(frame.decode().unwrap());
                AddEvent::StreamRefused(refusal.to_string())
            }
            other => panic!("a frame of kind {other}"),
        }
    }

    /// Waits until all entries of a session up to this one are acknowledged.
    pub(super) async fn added(&mut self, session: u32, up_to: u64) {
        loop {
            match self.event().await {
                AddEvent::Added(of, _, last) if of == session && last == up_to => return,
                AddEvent::Added(of, ..) if of == session => {}
                other => panic!("{other:?}"),
            }
        }
    }
}

pub(super) fn session_frame(kind: u8, session: u32) -> Frame {
    Frame { kind, body: Bytes::copy_from_slice(&encode_session(session)) }
}

#[tokio::test]
async fn sessions_are_answered_and_refused_independently() {
    let mut client = Client::new(directories(0).await).await;
    client.open(0, 7).await;
    client.open(3, 8).await;
    client.add(0, 7, 0..3).await;
    client.added(0, 2).await;
    client.add(3, 8, [5]).await;
    assert_eq!(client.event().await, AddEvent::Added(3, 5, 5));
    // An entry of another ledger, and then one that was sent before the client knew the refusal.
    client.add(0, 8, [6]).await;
    client.add(0, 7, [3]).await;
    client.add(3, 8, [6]).await;
    let AddEvent::Refused(0, why) = client.event().await else { panic!("session 0 is refused") };
    assert!(why.contains("another ledger"), "{why}");
    assert_eq!(client.event().await, AddEvent::Added(3, 6, 6));
    client.close(0).await;
    // A new session for the same ledger.
    client.open(4, 7).await;
    client.add(4, 7, [3]).await;
    assert_eq!(client.event().await, AddEvent::Added(4, 3, 3));
    client.add(4, 7, [3]).await;
    let AddEvent::Refused(4, why) = client.event().await else { panic!("session 4 is refused") };
    assert!(why.contains("ascending"), "{why}");
}

#[tokio::test]
async fn acknowledgements_say_whether_a_tail_follows_the_ledger() {
    let directories = directories(0).await;
    let mut client = Client::new(directories.clone()).await;
    client.open(0, LEDGER).await;
    for (entry, followed) in (0..).zip([LEDGER + 1, LEDGER, LEDGER + 1]) {
        let _tail = directories.store(0).follow(LedgerId::new(followed).unwrap()).await.unwrap();
        client.add(0, LEDGER, [entry]).await;
        let frame = client.stream.receiver.next().await.unwrap().unwrap();
        assert_eq!(Added::decode(&frame.body).unwrap().last.get(), entry);
        assert_eq!(Added::is_followed(&frame.body), followed == LEDGER);
    }
}

/// Opens a session of the ledger's writer.
fn open_as_writer() -> Frame {
    let writer = Some(creation());
    let open =
        OpenSession { ledger: LEDGER, writer, resumes_at: Some(0), ..OpenSession::default() };
    Frame::message(kind::OPEN_SESSION, &open)
}

#[tokio::test]
async fn nearly_full_disk_refuses_a_writer_and_takes_a_recovery_that_arrive_together() {
    let disk = MemoryDisk::new();
    journal::create(&disk, JOURNAL).unwrap();
    disk.set_capacity_bytes(Some(1 << 30));
    let usable = vec![(Directory { path: "d".into(), disk: Arc::new(disk) }, JOURNAL)];
    let (min_free, executor) = (Some(MinFree::Bytes(1 << 30)), Executor::Inline);
    let opened =
        LedgerDirectories::open(usable, vec![], min_free, DEFAULT_BYTES, executor, no_ledger_ids());
    let mut client = Client::new(opened.await.unwrap().directories).await;
    client.send(open_as_writer()).await;
    client.open(1, 8).await;
    let frames = [(1, 8, 0), (0, LEDGER, 0), (1, 8, 1)].map(|(session, ledger, id)| {
        let entry = Frame { kind: kind::ENTRY, body: entry(ledger, id, 10).encoded() };
        [session_frame(kind::SESSION, session).encode(), entry.encode()].concat()
    });
    client.stream.sender.send_encoded(&mut [frames.concat().into()]).await.unwrap();
    let AddEvent::Refused(0, why) = client.event().await else { panic!("the writer is refused") };
    assert!(why.contains("nearly full"), "{why}");
    client.added(1, 1).await;
}

#[tokio::test]
async fn fence_of_a_read_survives_a_power_loss() {
    let disk = MemoryDisk::new();
    journal::create(&disk, JOURNAL).unwrap();
    let OpenedDirectories { directories, store_tasks, .. } = open(&disk).await;
    let mut client = Client::new(directories).await;
    client.send(open_as_writer()).await;
    client.add(0, LEDGER, [0]).await;
    client.added(0, 0).await;

    let mut reads = client._pair.connection.open_stream().await.unwrap();
    let read = Read {
        ledger: LEDGER,
        entries: vec![0],
        fence: true,
        creation: creation(),
        ..Read::default()
    };
    reads.sender.send(&Frame::message(kind::READ, &read)).await.unwrap();
    assert_eq!(reads.receiver.next().await.unwrap().unwrap().kind, kind::ENTRY);
    disk.lose_power_at(0);
    for task in store_tasks {
        task.abort();
        let _ = task.await;
    }
    disk.crash(Unsynced::Lost);

    let mut client = Client::new(open(&disk).await.directories).await;
    client.send(open_as_writer()).await;
    client.add(0, LEDGER, [1]).await;
    assert_eq!(client.event().await, AddEvent::Refused(0, Refusal::Fenced.to_string()));
}

#[tokio::test]
async fn read_is_refused_if_its_fence_does_not_get_to_disk() {
    let disk = MemoryDisk::new();
    journal::create(&disk, JOURNAL).unwrap();
    let mut client = Client::new(open(&disk).await.directories).await;
    client.open(0, LEDGER).await;
    client.add(0, LEDGER, [0]).await;
    client.added(0, 0).await;
    disk.lose_power_at(0);
    let mut reads = client._pair.connection.open_stream().await.unwrap();
    let read = Read {
        ledger: LEDGER,
        entries: vec![0],
        fence: true,
        creation: creation(),
        ..Read::default()
    };
    reads.sender.send(&Frame::message(kind::READ, &read)).await.unwrap();
    assert_eq!(reads.receiver.next().await.unwrap().unwrap().kind, kind::REFUSED);
}

#[tokio::test]
async fn stream_is_refused_if_its_client_breaks_the_protocol() {
    for (session, expected) in [(1, "session was not opened"), (0, "ascending numbers")] {
        let mut client = Client::new(directories(0).await).await;
        client.open(0, 7).await;
        client.close(0).await;
        match session {
            0 => client.open(0, 7).await,
            _ => client.add(session, 7, [0]).await,
        }
        let AddEvent::StreamRefused(why) = client.event().await else { panic!("not refused") };
        assert!(why.contains(expected), "{why}");
    }
}

#[tokio::test]
async fn refusals_that_the_client_does_not_read_are_bounded() {
    let (outcomes, mut received) = mpsc::unbounded_channel();
    let mut adds = AddStream::new(
        &BookieService::new(directories(0).await, LedgerAccess::default()),
        outcomes,
    );
    let invalid = |session| OpenSession { session, ledger: u64::MAX, ..recovery_session() };
    let max = u32::try_from(SESSIONS_MAX).unwrap();
    for session in 0..max {
        adds.open(&invalid(session)).await.unwrap();
    }
    let refused = adds.open(&invalid(max)).await.unwrap_err().to_string();
    assert!(refused.contains("must be read"), "{refused}");
    // The client reads one.
    drop(received.recv().await);
    adds.open(&invalid(max + 1)).await.unwrap();
}

#[tokio::test]
async fn requests_without_entries_are_bounded() {
    let (outcomes, _received) = mpsc::unbounded_channel();
    let mut adds = AddStream::new(
        &BookieService::new(directories(0).await, LedgerAccess::default()),
        outcomes,
    );
    adds.open(&OpenSession { ledger: LEDGER, ..recovery_session() }).await.unwrap();
    for confirmed in 0..10 * FRAMES_MAX as u64 {
        adds.on_frame(session_frame(kind::SESSION, 0)).await.unwrap();
        let body = Bytes::copy_from_slice(&encode_number(confirmed));
        adds.on_frame(Frame { kind: kind::CONFIRMED, body }).await.unwrap();
        assert!(adds.requests().count() <= FRAMES_MAX);
    }
}

#[tokio::test]
async fn entries_that_arrive_together_belong_to_their_sessions() {
    let (outcomes, _received) = mpsc::unbounded_channel();
    let mut adds = AddStream::new(
        &BookieService::new(directories(0).await, LedgerAccess::default()),
        outcomes,
    );
    for (session, ledger) in [(0, 7), (1, 8)] {
        adds.open(&OpenSession { session, ledger, ..recovery_session() }).await.unwrap();
    }
    for (session, ledger) in [(0, 7), (1, 8), (0, 7)] {
        adds.on_frame(session_frame(kind::SESSION, session)).await.unwrap();
        let body = entry(ledger, 0, 10).encoded();
        adds.on_frame(Frame { kind: kind::ENTRY, body }).await.unwrap();
    }
    assert!(adds.requests().map(|request| request.session).eq([0, 1]));
}

#[tokio::test]
async fn stalled_disk_does_not_hold_up_the_ledgers_of_another() {
    let disks = [(); 2].map(|()| MemoryDisk::new());
    let mut usable = Vec::new();
    for (disk, number) in disks.iter().zip(1..) {
        let journal = Uuid::from_u128(number);
        journal::create(disk, journal).unwrap();
        usable.push((Directory { path: "d".into(), disk: Arc::new(disk.clone()) }, journal));
    }
    // Each store has a budget for eight entries.
    let memory_bytes = 2 * 4 * 8 * 1024 + 1024;
    let executor = Executor::Inline;
    let opened =
        LedgerDirectories::open(usable, vec![], None, memory_bytes, executor, no_ledger_ids());
    let directories = opened.await.unwrap().directories;
    let mut client = Client::new(directories.clone()).await;
    let mut numbers = Vec::new();
    for (session, ledger) in [(0, 7), (1, 8)] {
        client.open(session, ledger).await;
        client.add(session, ledger, [0]).await;
        client.added(session, 0).await;
        let store = directories.find_by_id(LedgerId::new(ledger).unwrap()).await.unwrap();
        numbers.push(store.number());
    }
    assert_ne!(numbers[0], numbers[1]);
    let stalled = &disks[numbers[0]];
    let Space { capacity_bytes, free_bytes, .. } = stalled.space().unwrap();
    // A little more than the journal has reserved.
    let capacity_bytes = capacity_bytes - free_bytes + (32 << 10);
    stalled.set_capacity_bytes(usize::try_from(capacity_bytes).ok());
    // These are submitted in two parts at least. The first takes the whole budget, so the second
    // has to wait for it.
    client.add(0, 7, 1..2 * FRAMES_MAX as u64).await;
    client.add(1, 8, [1]).await;
    let mut refused = None;
    let mut is_added = false;
    while refused.is_none() || !is_added {
        match client.event().await {
            AddEvent::Refused(0, why) => refused = Some(why),
            AddEvent::Added(0, ..) => {}
            event => is_added |= event == AddEvent::Added(1, 1, 1),
        }
    }
    let why = refused.unwrap();
    assert!(why.contains("cannot keep up"), "{why}");
    stalled.set_capacity_bytes(None);
}

fn large_entry_frame(length: usize) -> Frame {
    Frame { kind: kind::LARGE_ENTRY, body: encode_number(length as u64).to_vec().into() }
}

fn part_frame(part: &[u8]) -> Frame {
    Frame { kind: kind::ENTRY_PART, body: part.to_vec().into() }
}

#[tokio::test]
async fn other_sessions_continue_between_the_parts_of_an_entry() {
    let mut client = Client::new(directories(0).await).await;
    client.open(0, LEDGER).await;
    client.open(1, LEDGER + 1).await;
    let large = entry(LEDGER, 0, 1000).encoded();
    client.send(large_entry_frame(large.len())).await;
    client.send(part_frame(&large[..500])).await;
    client.add(1, LEDGER + 1, [0]).await;
    assert_eq!(client.event().await, AddEvent::Added(1, 0, 0));
    client.send(session_frame(kind::SESSION, 0)).await;
    client.send(part_frame(&large[500..])).await;
    assert_eq!(client.event().await, AddEvent::Added(0, 0, 0));
}

#[tokio::test]
async fn invalid_parts_end_the_stream() {
    let begin = large_entry_frame(10);
    let part = part_frame(&[0; 6]);
    let cases = [
        ("is limited to", vec![large_entry_frame(17 << 20)]),
        ("exceeds the length", vec![begin.clone(), part.clone(), part.clone()]),
        ("one add session", vec![begin.clone(), session_frame(kind::SESSION, 1), part.clone()]),
        ("must follow", vec![begin, session_frame(kind::CLOSE_SESSION, 0), part]),
    ];
    for (expected, frames) in cases {
        let mut client = Client::new(directories(0).await).await;
        client.open(0, LEDGER).await;
        for frame in frames {
            client.send(frame).await;
        }
        let event = client.event().await;
        assert!(
            matches!(&event, AddEvent::StreamRefused(why) if why.contains(expected)),
            "{event:?}"
        );
    }
}
