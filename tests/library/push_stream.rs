//! The push stream of a bookie, frame by frame: entries and confirmations under a credit window.

use bytes::Bytes;
use inkfast_protocol::messages::{
    FragmentDescriptor, Missing, OpenPush, OpenSession, SessionRefused, decode_number,
    encode_number, encode_session, kind,
};
use inkfast_protocol::{Entry, EntryHeader, EntryId, LedgerId, Refusal};
use inkfast_testing::Cluster;
use inkfast_wire::{Endpoint, Frame, Identity, Net, Remote, Role, Stream, Target};
use uuid::Uuid;

use crate::TIMEOUT;

const LEDGER: u64 = 7;
/// The size of an entry of these tests: the header and 1000 bytes of payload.
const ENTRY_BYTES: u64 = 52 + 1000;

/// A bookie, and a connection to it.
struct TestBookie {
    cluster: Cluster,
    remote: Remote,
}

impl TestBookie {
    /// An admin may write ledgers that the metastore does not know.
    async fn start() -> Self {
        Self::start_for(Role::Admin).await
    }

    async fn start_for(role: Role) -> Self {
        let cluster = Cluster::start(1).await.unwrap();
        let identity = Identity::load(cluster.dir(), role, None).unwrap();
        let endpoint = Endpoint::client(&Net::Os, &identity, Uuid::new_v4(), None).unwrap();
        let (id, address) = cluster.bookies().next().unwrap();
        let target = Target {
            role: Role::Bookie,
            instance: Some(id.0),
            addresses: vec![address.to_string()],
        };
        let remote = Remote::new(&endpoint, target);
        Self { cluster, remote }
    }

    async fn open(&self, frames: &[Frame]) -> Stream {
        let mut stream = self.remote.connection().await.unwrap().open_stream().await.unwrap();
        for frame in frames {
            stream.sender.send(frame).await.unwrap();
        }
        stream
    }

    async fn writer(&self) -> AddStream {
        let writer = Some(Uuid::from_u128(1).as_bytes().to_vec());
        let fragment = Some(FragmentDescriptor::default());
        let open = OpenSession {
            ledger: LEDGER,
            writer,
            fragment,
            resumes_at: Some(0),
            ..OpenSession::default()
        };
        let session = Bytes::copy_from_slice(&encode_session(0));
        let frames = [
            Frame::message(kind::OPEN_SESSION, &open),
            Frame { kind: kind::SESSION, body: session },
        ];
        AddStream(self.open(&frames).await)
    }

    async fn tail(&self, tail: OpenPush) -> Stream {
        self.open(&[Frame::message(kind::OPEN_PUSH, &tail)]).await
    }
}

/// A writer's stream to the bookie.
struct AddStream(Stream);

impl AddStream {
    /// Adds an entry and waits until it is on disk.
    async fn add(&mut self, id: u64, confirmed: Option<u64>) {
        let header = EntryHeader {
            ledger: LedgerId::new(LEDGER).unwrap(),
            entry: EntryId::new(id),
            last_add_confirmed: confirmed.map(EntryId::new),
            length: 0,
            written_at_ms: 0,
        };
        let body = Entry::encode(header, &[b'x'; 1000]).encoded();
        self.0.sender.send(&Frame { kind: kind::ENTRY, body }).await.unwrap();
        let answer = next(&mut self.0).await.unwrap();
        assert_eq!(answer.kind, kind::ADDED);
    }

    async fn confirm(&mut self, entry: u64) {
        self.0.sender.send(&number(kind::CONFIRMED, entry)).await.unwrap();
    }
}

fn tail(credit: u64) -> OpenPush {
    let creation = Uuid::from_u128(1).as_bytes().to_vec();
    OpenPush { ledger: LEDGER, creation, stripes: 1, credit, ..OpenPush::default() }
}

fn number(kind: u8, number: u64) -> Frame {
    Frame { kind, body: Bytes::copy_from_slice(&encode_number(number)) }
}

async fn next(stream: &mut Stream) -> Option<Frame> {
    tokio::time::timeout(TIMEOUT, stream.receiver.next()).await.unwrap().unwrap()
}

/// Receives the next frame of a push stream and describes it.
async fn next_push(stream: &mut Stream) -> String {
    let Some(frame) = next(stream).await else { return "end".to_owned() };
    match frame.kind {
        kind::ENTRY => format!("entry {}", Entry::decode(frame.body).unwrap().id()),
        kind::CONFIRMED => format!("confirmed {}", decode_number(&frame.body).unwrap()),
        kind::MISSING => {
            let Missing { entry, refused } = frame.decode().unwrap();
            format!("missing {entry}: {}", Refusal::from_message(refused))
        }
        kind::REFUSED => format!("refused: {}", Refusal::from_message(frame.decode().unwrap())),
        other => format!("a frame of kind {other}"),
    }
}

#[tokio::test]
async fn pushes_overdraw_the_credit_by_at_most_one_entry() {
    let bookie = TestBookie::start().await;
    let mut writer = bookie.writer().await;
    writer.add(0, None).await;
    for id in 1..10 {
        writer.add(id, Some(id - 1)).await;
    }
    let mut stream = bookie.tail(tail(2 * ENTRY_BYTES + 1)).await;
    for expected in ["confirmed 8", "entry 0", "entry 1", "entry 2"] {
        assert_eq!(next_push(&mut stream).await, expected);
    }
    // The credit is still overdrawn, so no entry is pushed. The confirmations need no credit: each
    // arrives as the next frame, which proves that no entry came before it.
    stream.sender.send(&number(kind::CREDIT, ENTRY_BYTES - 1)).await.unwrap();
    for id in 10..20 {
        writer.add(id, Some(id - 1)).await;
        assert_eq!(next_push(&mut stream).await, format!("confirmed {}", id - 1));
    }
    stream.sender.send(&number(kind::CREDIT, 1 + ENTRY_BYTES)).await.unwrap();
    assert_eq!(next_push(&mut stream).await, "entry 3");
    stream.sender.send(&number(kind::CREDIT, u64::MAX)).await.unwrap();
    for id in 4..19 {
        assert_eq!(next_push(&mut stream).await, format!("entry {id}"));
    }
    bookie.cluster.stop().await;
}

#[tokio::test]
async fn confirmations_need_no_credit() {
    let bookie = TestBookie::start().await;
    let mut stream = bookie.tail(tail(0)).await;
    let mut writer = bookie.writer().await;
    writer.add(0, None).await;
    writer.confirm(0).await;
    assert_eq!(next_push(&mut stream).await, "confirmed 0");
    writer.add(1, Some(0)).await;
    writer.confirm(1).await;
    assert_eq!(next_push(&mut stream).await, "confirmed 1");
    stream.sender.send(&number(kind::CREDIT, 1)).await.unwrap();
    assert_eq!(next_push(&mut stream).await, "entry 0");
    bookie.cluster.stop().await;
}

#[tokio::test]
async fn an_entry_is_reported_missing_only_after_a_later_one_arrived() {
    let bookie = TestBookie::start().await;
    let mut writer = bookie.writer().await;
    let mut stream = bookie.tail(tail(1 << 20)).await;
    writer.add(0, None).await;
    // Other bookies have the entries 1 and 2. This one may still receive them.
    writer.confirm(2).await;
    for expected in ["confirmed 2", "entry 0"] {
        assert_eq!(next_push(&mut stream).await, expected);
    }
    writer.add(1, Some(0)).await;
    assert_eq!(next_push(&mut stream).await, "entry 1");
    writer.add(3, Some(2)).await;
    assert_eq!(next_push(&mut stream).await, "missing 2: never stored the entry");
    writer.confirm(3).await;
    for expected in ["confirmed 3", "entry 3"] {
        assert_eq!(next_push(&mut stream).await, expected);
    }
    bookie.cluster.stop().await;
}

#[tokio::test]
async fn a_stripe_is_pushed_to_its_end() {
    let bookie = TestBookie::start().await;
    let mut writer = bookie.writer().await;
    for id in 0..6 {
        writer.add(id, None).await;
    }
    // The client knows the end from the metadata of the closed ledger. The bookie does not.
    let stripe = OpenPush { from: 1, to: Some(9), stripes: 3, stripe: 2, ..tail(1 << 20) };
    let mut stream = bookie.tail(stripe).await;
    for expected in ["entry 2", "entry 5", "missing 8: never stored the entry", "end"] {
        assert_eq!(next_push(&mut stream).await, expected);
    }
    bookie.cluster.stop().await;
}

#[tokio::test]
async fn invalid_requests_are_rejected() {
    let bookie = TestBookie::start().await;
    for (stripes, stripe) in [(0, 0), (3, 3), (65, 1)] {
        let mut stream = bookie.tail(OpenPush { stripes, stripe, ..tail(9) }).await;
        let error = next_push(&mut stream).await;
        assert!(error.contains("1 to 64"), "{error}");
    }
    let mut stream = bookie.tail(OpenPush { from: u64::MAX - 1, stripes: 64, ..tail(9) }).await;
    stream.sender.send(&number(kind::ENTRY, 1)).await.unwrap();
    assert!(next_push(&mut stream).await.contains("credit"));
    bookie.cluster.stop().await;
}

#[tokio::test]
async fn a_client_cannot_write_a_ledger_that_does_not_exist() {
    let bookie = TestBookie::start_for(Role::Client).await;
    let mut writer = bookie.writer().await;
    let answer = next(&mut writer.0).await.unwrap();
    assert_eq!(answer.kind, kind::SESSION_REFUSED);
    let SessionRefused { refused, .. } = answer.decode().unwrap();
    let why = Refusal::from_message(refused).to_string();
    assert_eq!(why, format!("bad request: ledger {LEDGER} does not exist"));
}
