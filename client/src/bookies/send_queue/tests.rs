use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use inkfast_protocol::{EntryHeader, LedgerId};
use inkfast_wire::Frame;

use super::*;
use crate::bookies::ready_list::ReadyList;

const BATCH_BYTES: usize = 256 << 10;
const LIMITS: TurnLimits = TurnLimits { bytes: BATCH_BYTES, whole_entry_bytes: 1 << 20 };

fn entry(id: u64, payload_bytes: usize) -> Entry {
    let header = EntryHeader {
        ledger: LedgerId::new(7).unwrap(),
        entry: EntryId::new(id),
        last_add_confirmed: None,
        length: (id + 1) * payload_bytes as u64,
        written_at_ms: 0,
    };
    Entry::encode(header, &vec![b'x'; payload_bytes])
}

fn places<const N: usize>(places: [usize; N]) -> Places {
    places.into_iter().collect()
}

/// Takes the next batch of a replica; none if it is empty or the queue has ended.
fn take(replica: &ReplicaQueue) -> Option<SendBatch> {
    replica.take(LIMITS).filter(|batch| !batch.is_empty())
}

fn has_ended(replica: &ReplicaQueue) -> bool {
    replica.take(LIMITS).is_none()
}

fn frames(batch: &SendBatch) -> Vec<Bytes> {
    let mut frames = FrameBatch::default();
    batch.write_to(&mut frames);
    frames.take()
}

fn backlog() -> Arc<Backlog> {
    Arc::new(Backlog::new(&Arc::default()))
}

/// Opens the queue of a place. No task waits for it to be ready.
fn replica(queue: &SendQueue, place: usize) -> ReplicaQueue {
    queue.replica(place, Arc::<ReadyList>::default().flag(0), backlog())
}

fn ids(batch: &SendBatch) -> Vec<u64> {
    batch.runs().flat_map(Run::ids).map(EntryId::get).collect()
}

#[test]
fn copies_that_wait_together_share_a_run() {
    let queue = SendQueue::single();
    let replica = replica(&queue, 0);
    for ids in [0..10, 10..11] {
        ids.clone().for_each(|id| queue.push_copy(entry(id, 1000)));
        let runs: Vec<_> = take(&replica).unwrap().runs().cloned().collect();
        assert_eq!(runs.len(), 1);
        assert!(runs[0].entries().eq(ids.map(|id| entry(id, 1000))));
    }
    assert!(take(&replica).is_none());
}

#[test]
fn each_replica_gets_the_frames_of_its_entries_in_order() {
    for (ensemble, write_quorum, payload_bytes) in
        [(3, 3, 10), (3, 3, 3000), (5, 3, 10), (5, 3, 1000), (4, 2, 20_000), (3, 2, 100_000)]
    {
        let queue = SendQueue::new(Replication::new(ensemble, ensemble, 1).unwrap());
        let replicas: Vec<_> = (0..ensemble).map(|place| replica(&queue, place)).collect();
        let mut expected = vec![Vec::new(); ensemble];
        let mut sent = expected.clone();
        for id in 0..200_usize {
            let entry = entry(id as u64, payload_bytes);
            let write_set: Vec<_> = (id..id + write_quorum).map(|i| i % ensemble).collect();
            queue.push(&entry.clone().into(), write_set.iter().copied().collect());
            let frame = Frame { kind: kind::ENTRY, body: entry.encoded() };
            for place in write_set {
                expected[place].extend_from_slice(&frame.encode());
            }
            // Each bookie has a pace of its own.
            for place in (0..ensemble).filter(|place| id % (3 * place + 1) == 0) {
                if let Some(batch) = take(&replicas[place]) {
                    sent[place].extend(frames(&batch).concat());
                }
            }
        }
        drop(queue);
        for (replica, sent) in replicas.iter().zip(&mut sent) {
            while let Some(batch) = take(replica) {
                sent.extend(frames(&batch).concat());
            }
        }
        assert!(sent == expected, "{ensemble} {write_quorum} {payload_bytes}");
    }
}

#[test]
fn confirmed_entries_that_wait_for_a_bookie_are_its_backlog() {
    let queue = SendQueue::new(Replication::new(2, 2, 1).unwrap());
    let client_bytes = Arc::default();
    let backlogs = [(); 2].map(|()| Arc::new(Backlog::new(&client_bytes)));
    let bytes = || backlogs.each_ref().map(|backlog| backlog.bytes());
    let replicas = [0, 1].map(|place| {
        let ready = Arc::<ReadyList>::default().flag(0);
        queue.replica(place, ready, Arc::clone(&backlogs[place]))
    });
    let large = entry(0, BATCH_BYTES / 4).encoded().len();
    for id in 0..4 {
        queue.push(&entry(id, BATCH_BYTES / 4).into(), places([0, 1]));
    }
    assert_eq!(ids(&take(&replicas[0]).unwrap()), [0, 1, 2, 3]);
    assert_eq!(bytes(), [0, 0], "nothing is confirmed");
    queue.confirm(EntryId::new(1));
    assert_eq!(bytes(), [0, 2 * large]);
    queue.push(&entry(4, BATCH_BYTES / 4).into(), places([0, 1]));
    queue.confirm(EntryId::new(3));
    queue.confirm(EntryId::new(3));
    assert_eq!(bytes(), [0, 4 * large]);
    assert_eq!(ids(&take(&replicas[1]).unwrap()), [0, 1, 2, 3]);
    assert_eq!(bytes(), [0, 0]);

    queue.push(&entry(5, 10).into(), places([0, 1]));
    queue.confirm(EntryId::new(5));
    assert!(bytes()[1] >= large, "{:?}", bytes());
    assert_eq!(client_bytes.load(Ordering::Relaxed), bytes()[0] + bytes()[1]);
    drop(replicas);
    assert_eq!(bytes(), [0, 0]);
    assert_eq!(client_bytes.load(Ordering::Relaxed), 0);
}

#[test]
fn a_replica_is_ready_once_for_all_that_waits() {
    let queue = SendQueue::new(Replication::new(2, 2, 1).unwrap());
    let list = Arc::<ReadyList>::default();
    let ready = || {
        let mut turns = VecDeque::new();
        list.move_to(&mut turns);
        turns
    };
    let replicas = [0, 1]
        .map(|place| queue.replica(place, list.flag(u32::try_from(place).unwrap()), backlog()));
    assert_eq!(ready(), []);
    queue.push(&entry(3, 10).into(), places([1, 0]));
    queue.push(&entry(4, 10).into(), places([1, 0]));
    queue.announce_confirmed(places([0]));
    assert_eq!(ready(), [0, 1]);
    assert_eq!(ids(&take(&replicas[1]).unwrap()), [3, 4]);
    assert_eq!(ready(), []);
    queue.confirm(EntryId::new(2));
    assert_eq!(ready(), []);
    queue.announce_confirmed(places([1]));
    assert_eq!(ready(), [1]);
    assert_eq!(take(&replicas[1]).unwrap().confirmed, Some(EntryId::new(2)));
    // More than one batch takes.
    queue.push(&entry(5, BATCH_BYTES).into(), places([1]));
    queue.push(&entry(6, 10).into(), places([1]));
    assert_eq!(ready(), [1]);
    let batch = take(&replicas[1]).unwrap();
    assert_eq!((ids(&batch), batch.rest), (vec![5], Rest::More));
    assert_eq!(ready(), []);
    assert_eq!(ids(&take(&replicas[1]).unwrap()), [6]);
    assert_eq!(ready(), []);
    assert_eq!(ids(&take(&replicas[0]).unwrap()), [3, 4]);
    queue.push(&entry(7, 10).into(), places([0]));
    drop(queue);
    assert_eq!(ready(), [0, 1]);
    assert!(has_ended(&replicas[1]));
    // The session needs another turn, to learn that the queue has ended.
    assert_eq!(take(&replicas[0]).unwrap().rest, Rest::More);
    assert!(has_ended(&replicas[0]));
}

#[test]
fn each_batch_has_the_last_add_confirmed_as_far_as_its_bookie_has_been_sent_the_entries() {
    let queue = SendQueue::single();
    let replica = replica(&queue, 0);
    for id in 0..4 {
        queue.push(&entry(id, BATCH_BYTES).into(), places([0]));
    }
    let next = || {
        let batch = take(&replica).unwrap();
        (ids(&batch), batch.confirmed.map(EntryId::get))
    };
    assert_eq!(next(), (vec![0], None));
    queue.confirm(EntryId::new(2));
    assert_eq!(next(), (vec![1], Some(1)));
    assert_eq!(next(), (vec![2], Some(2)));
    assert_eq!(next(), (vec![3], None));
    queue.confirm(EntryId::new(3));
    queue.close();
    assert_eq!(next(), (vec![], Some(3)));
    assert!(has_ended(&replica));
}

#[test]
fn the_last_add_confirmed_does_not_wait_for_a_large_entry() {
    let queue = SendQueue::single();
    let replica = replica(&queue, 0);
    queue.push(&entry(0, 10).into(), places([0]));
    queue.push(&entry(1, 2 << 20).into(), places([0]));
    assert_eq!(replica.take(LIMITS).unwrap().rest, Rest::LargeEntry);
    let next = || replica.take_part(1 << 10, Instant::now()).unwrap().confirmed;
    assert_eq!(next(), None);
    queue.confirm(EntryId::FIRST);
    assert_eq!([next(), next()], [Some(EntryId::FIRST), None]);
}

#[test]
fn a_later_session_of_a_place_ends_the_earlier_one() {
    let queue = SendQueue::single();
    let earlier = replica(&queue, 0);
    queue.push(&entry(0, 10).into(), places([0]));
    let later = replica(&queue, 0);
    assert!(has_ended(&earlier));
    drop(earlier);
    queue.push(&entry(1, 10).into(), places([0]));
    assert_eq!(ids(&take(&later).unwrap()), [1]);
    assert!(!has_ended(&later));
}

#[test]
fn an_ended_ledger_sends_only_its_confirmed_entries() {
    let queue = SendQueue::single();
    let replica = replica(&queue, 0);
    for id in 0..2 {
        queue.push(&entry(id, 2 << 20).into(), places([0]));
    }
    assert_eq!(replica.take(LIMITS).unwrap().rest, Rest::LargeEntry);
    assert!(!replica.take_part(1 << 20, Instant::now()).unwrap().is_last());
    queue.confirm(EntryId::FIRST);
    queue.close_at_confirmed();
    let rest = replica.take_part(2 << 20, Instant::now()).unwrap();
    assert!(rest.is_last() && rest.range.start == 1 << 20);
    assert_eq!(take(&replica).unwrap().confirmed, Some(EntryId::FIRST));
    assert!(has_ended(&replica));
}

#[test]
fn the_progress_of_the_link_outlasts_a_ledger() {
    let queue = SendQueue::single();
    let now = Instant::now();
    replica(&queue, 0).on_link_wait(EntryId::FIRST, now);
    assert_eq!(queue.successor(Replication::DEFAULT).link_progressed_at(), Some(now));
}
