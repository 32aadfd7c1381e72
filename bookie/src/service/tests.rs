//! The service over real connections: how reads are ordered and bounded, and how streams end whose
//! clients do not read.

use bytes::Bytes;
use futures::FutureExt;
use inkfast_disk::{Disk, Executor, MemoryDisk};
use inkfast_protocol::gate::AddSource;
use inkfast_protocol::messages::{OpenPush, OpenSession, Read, encode_session};
use inkfast_protocol::{ENTRY_HEADER_BYTES, Entry, EntryHeader, LedgerId, WriterId};
use inkfast_wire::{
    CertificateAuthority, Connection, Endpoint, Identity, Net, Remote, Role, ServerConfig, Target,
    serve,
};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::unconstrained;
use tokio::time::{Duration, timeout};
use uuid::Uuid;

use super::outbox::{ReadSource, push_entries};
use super::*;
use crate::directories::OpenedDirectories;
use crate::directories::ownership::Directory;
use crate::journal;
use crate::store::{AddRequest, ReadOptions, ReadPart, into_runs, no_ledger_ids};

mod append;
mod slow_disk;
mod unread;

const SEND_TIMEOUT: Duration = inkfast_wire::MinimumRate::MESSAGE.timeout();
const LEDGER: u64 = 7;
const JOURNAL: Uuid = Uuid::from_u128(9);
/// The size of a large entry.
const ENTRY_BYTES: usize = ENTRY_HEADER_BYTES + LARGE_PAYLOAD_BYTES;
const LARGE_PAYLOAD_BYTES: usize = 1 << 20;
/// How many bytes a stream takes whose client does not read.
const WINDOW_BYTES: usize = 8 << 20;

/// The writer of all ledgers.
const WRITER: WriterId = WriterId(Uuid::from_u128(1));

fn creation() -> Vec<u8> {
    WRITER.0.as_bytes().to_vec()
}

fn recovery() -> Arc<AddSource> {
    Arc::new(AddSource::Replica { id: WRITER, fragment: Bytes::new() })
}

fn recovery_session() -> OpenSession {
    OpenSession { original_writer: Some(creation()), ..OpenSession::default() }
}

async fn open(disk: &MemoryDisk) -> OpenedDirectories {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let usable = vec![(Directory { path: "d".into(), disk }, JOURNAL)];
    let executor = Executor::Inline;
    LedgerDirectories::open(usable, vec![], None, DEFAULT_BYTES, executor, no_ledger_ids())
        .await
        .unwrap()
}

/// Opens a directory with this many of the largest entries.
async fn directories(entries: u64) -> LedgerDirectories {
    let disk = MemoryDisk::new();
    journal::create(&disk, JOURNAL).unwrap();
    let directories = open(&disk).await.directories;
    let store = directories.assign_by_id(LedgerId::new(LEDGER).unwrap()).await.unwrap();
    // So that the entries are cached, and no read waits for the throttle.
    let _tail = store.follow(LedgerId::new(LEDGER).unwrap()).await.unwrap();
    let (outcomes, mut received) = mpsc::unbounded_channel();
    for id in 0..entries {
        let request = AddRequest::first(&recovery(), largest_entry(id));
        store.add(&mut vec![request], &outcomes).await.unwrap();
        received.recv().await.unwrap().result.unwrap();
    }
    directories
}

fn largest_entry(id: u64) -> Entry {
    entry(LEDGER, id, LARGE_PAYLOAD_BYTES)
}

fn entry(ledger: u64, id: u64, payload_bytes: usize) -> Entry {
    let header = EntryHeader {
        ledger: LedgerId::new(ledger).unwrap(),
        entry: EntryId::new(id),
        last_add_confirmed: None,
        length: 0,
        written_at_ms: 0,
    };
    Entry::encode(header, &vec![b'x'; payload_bytes])
}

#[tokio::test]
async fn an_entry_holds_its_memory_while_quic_buffers_it() {
    let bookie = BookieService::new(directories(1).await, LedgerAccess::default());
    let ledger = LedgerId::new(LEDGER).unwrap();
    let store = bookie.directories.find_by_id(ledger).await.unwrap();
    let runs = into_runs(store.locate(ledger, vec![EntryId::FIRST]).await.unwrap());
    let (_pair, mut client, server) = Pair::streams(&tail()).await;
    let options = ReadOptions::default();
    let source = ReadSource { store: &store, ledger, options };
    let serving = outbox::serve(&bookie.reads, server.sender, |outbox| async move {
        let encode = |part: ReadPart, frames: &mut _| {
            push_entries(frames, part.count, part.bytes.unwrap(), options);
        };
        outbox.read(source, &mut &runs[..], FrameBatch::default(), encode).await;
        Ok(Ok(()))
    });
    // One poll passes the cached entry to QUIC, whose tasks cannot run meanwhile. Then the future is dropped.
    assert!(unconstrained(serving).now_or_never().is_none());
    assert_eq!(bookie.reads.memory.held_bytes(), ENTRY_BYTES);

    assert_eq!(client.receiver.next().await.unwrap().unwrap().kind, kind::ENTRY);
    bookie.reads.memory.released().await;
}

#[tokio::test]
async fn a_client_gets_notices_while_other_connections_hold_the_memory() {
    let bookie = BookieService::new(directories(1).await, LedgerAccess::default());
    let mut held = Vec::new();
    let reserve =
        async || bookie.for_connection().reads.memory.reserve(false, |_| (1, ENTRY_BYTES)).await;
    while let Some(reservation) = unconstrained(reserve()).now_or_never() {
        held.push(reservation);
    }
    let pair = Pair::new(bookie).await;
    let Stream { mut sender, mut receiver } = pair.connection.open_stream().await.unwrap();
    let open = OpenPush { notice_interval_ms: 10, ..tail().decode().unwrap() };
    sender.send(&Frame::message(kind::OPEN_PUSH, &open)).await.unwrap();
    let mut frame = timeout(SEND_TIMEOUT, receiver.next()).await.unwrap().unwrap().unwrap();
    assert_eq!(frame.kind, kind::BUSY);

    held.pop();
    while frame.kind == kind::BUSY {
        frame = receiver.next().await.unwrap().unwrap();
    }
    assert_eq!(frame.kind, kind::ENTRY);
}

/// Hands over the server's end of each stream.
#[derive(Clone)]
struct Capture(mpsc::Sender<Stream>);

impl Service for Capture {
    async fn serve(&self, _peer: Arc<Peer>, stream: Stream) {
        self.0.send(stream).await.unwrap();
    }
}

/// A server on loopback, and a client that is connected to it.
struct Pair {
    _server: Endpoint,
    _client: Endpoint,
    connection: Connection,
}

impl Pair {
    async fn new(service: impl Service) -> Self {
        let dir = TempDir::new().unwrap();
        let authority = CertificateAuthority::open_or_create(dir.path(), "main").unwrap();
        let identity = |role| {
            authority.issue(role, None).unwrap();
            Identity::load(dir.path(), role, None).unwrap()
        };
        let cluster = Uuid::from_u128(1);
        let server = ServerConfig {
            listen: "127.0.0.1:0".to_owned(),
            instance: Uuid::from_u128(2),
            cluster,
            reset_key: [5; 64],
            roles: &[Role::Client],
        };
        let server = Endpoint::server(&Net::Os, &identity(Role::Bookie), server).await.unwrap();
        tokio::spawn(serve(server.clone(), service));
        let client = identity(Role::Client);
        let client = Endpoint::client(&Net::Os, &client, Uuid::new_v4(), Some(cluster)).unwrap();
        let addresses = vec![server.local_addr().to_string()];
        let target = Target { role: Role::Bookie, instance: None, addresses };
        let connection = Remote::new(&client, target).connection().await.unwrap();
        Self { _server: server, _client: client, connection }
    }

    /// Opens a stream with a first frame. Returns the client's end and the server's.
    async fn streams(first: &Frame) -> (Self, Stream, Stream) {
        let (capture, mut captured) = mpsc::channel(1);
        let pair = Self::new(Capture(capture)).await;
        let mut client = pair.connection.open_stream().await.unwrap();
        client.sender.send(first).await.unwrap();
        let mut server = captured.recv().await.unwrap();
        assert_eq!(server.receiver.next().await.unwrap().as_ref(), Some(first));
        (pair, client, server)
    }
}

fn read(entries: Vec<u64>) -> Frame {
    Frame::message(
        kind::READ,
        &Read { ledger: LEDGER, entries, fence: false, creation: creation(), ..Read::default() },
    )
}

fn tail() -> Frame {
    let credit = 100 * ENTRY_BYTES as u64;
    let tail = OpenPush {
        ledger: LEDGER,
        to: Some(9),
        stripes: 1,
        credit,
        creation: creation(),
        ..OpenPush::default()
    };
    Frame::message(kind::OPEN_PUSH, &tail)
}

/// Sends as much as the stream takes without its client reading.
async fn fill(stream: &mut Stream) {
    let mut frames = FrameBatch::default();
    // Each body has a header of five bytes.
    (0..4).for_each(|_| frames.push(99, &vec![0; WINDOW_BYTES / 4 - 5].into()));
    stream.sender.send_encoded(&mut frames.take()).await.unwrap();
}

#[tokio::test]
async fn reads_are_answered_in_order() {
    let pair = Pair::new(BookieService::new(directories(3).await, LedgerAccess::default())).await;
    let Stream { mut sender, mut receiver } = pair.connection.open_stream().await.unwrap();
    for entries in [vec![2, 9, 0], vec![1], vec![8, 1]] {
        sender.send(&read(entries)).await.unwrap();
    }
    sender.send(&tail()).await.unwrap();
    for expected in [Some(2), None, Some(0), Some(1), None, Some(1)] {
        let frame = receiver.next().await.unwrap().unwrap();
        let entry = (frame.kind == kind::ENTRY).then(|| Entry::decode(frame.body).unwrap());
        assert_eq!(entry.map(|entry| entry.id().get()), expected);
    }
    let frame = receiver.next().await.unwrap().unwrap();
    let refusal = Refusal::from_message(frame.decode().unwrap());
    assert!(matches!(refusal, Refusal::BadRequest(_)), "{refusal}");
    assert_eq!(receiver.next().await.unwrap(), None);
}

#[tokio::test]
async fn entries_are_read_while_others_are_sent() {
    for first in [read((0..10).collect()), tail()] {
        let bookie = BookieService::new(directories(10).await, LedgerAccess::default());
        let (_pair, mut client, mut server) = Pair::streams(&first).await;
        fill(&mut server).await;
        let serving = bookie.clone();
        let served = tokio::spawn(async move {
            match first.kind {
                kind::READ => serving.serve_reads(first, server).await,
                _ => serving.serve_push(&first, server).await,
            }
        });
        // With the clock paused, this returns when no task can make progress.
        tokio::time::pause();
        tokio::time::sleep(SEND_TIMEOUT / 2).await;
        assert_eq!(bookie.reads.memory.held_bytes(), 2 * ENTRY_BYTES);
        tokio::time::resume();

        client.sender.finish();
        let mut next = 0;
        while next < 10 {
            let frame = client.receiver.next().await.unwrap().unwrap();
            if frame.kind == kind::ENTRY {
                assert_eq!(Entry::decode(frame.body).unwrap().id().get(), next);
                next += 1;
            }
        }
        served.await.unwrap().unwrap();
        bookie.reads.memory.released().await;
    }
}

#[tokio::test]
async fn stream_ends_if_its_client_does_not_read() {
    let open = OpenSession { ledger: LEDGER, ..recovery_session() };
    for first in [Frame::message(kind::OPEN_SESSION, &open), read(vec![0]), tail()] {
        let bookie = BookieService::new(directories(1).await, LedgerAccess::default());
        let (_pair, mut client, mut server) = Pair::streams(&first).await;
        fill(&mut server).await;
        if first.kind == kind::OPEN_SESSION {
            let body = encode_session(0).to_vec().into();
            client.sender.send(&Frame { kind: kind::SESSION, body }).await.unwrap();
            let body = largest_entry(1).encoded();
            client.sender.send(&Frame { kind: kind::ENTRY, body }).await.unwrap();
        }
        tokio::time::pause();
        let serving = async {
            match first.kind {
                kind::OPEN_SESSION => bookie.serve_adds(first, server).await,
                kind::READ => bookie.serve_reads(first, server).await,
                _ => bookie.serve_push(&first, server).await,
            }
        };
        let served = timeout(2 * SEND_TIMEOUT, serving).await.expect("the stream ends in time");
        assert!(matches!(served, Err(inkfast_wire::Error::TimedOut { .. })), "{served:?}");
        assert_eq!(bookie.reads.memory.held_bytes(), 0);
        tokio::time::resume();
    }
}
