//! Reads from bookies that have missing replicas, fail, are late, and respond in any order.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::Index;
use uuid::Uuid;

use super::*;
use crate::{EntryHeader, LedgerId, Replication, RunBuilder, WriterId};

const ENTRIES: u64 = 120;
/// A span has about 16 entries of this size, although the reader expects 64.
const PAYLOAD: [u8; 4000] = [0; 4000];

#[derive(Clone, Copy, Debug)]
enum Event {
    /// The bookie sends up to this many entries as one run, or refuses the next.
    Send(u64),
    Late,
    /// The request ends, as at the end of its credit.
    Finish,
}

struct World {
    reader: Reader,
    /// The entries that bookies lack.
    missing: BTreeSet<(BookieId, u64)>,
    /// The open requests, each with its next entry.
    requests: Vec<(Request, u64)>,
    delivered: Vec<u64>,
    end: Option<ReaderAction>,
}

fn bookie(number: usize) -> BookieId {
    BookieId(Uuid::from_u128(number as u128))
}

fn run_of(ids: &[u64]) -> RunSlice {
    let mut builder = RunBuilder::default();
    for &id in ids {
        let header = EntryHeader {
            ledger: LedgerId::new(7).unwrap(),
            entry: EntryId::new(id),
            last_add_confirmed: None,
            length: (id + 1) * PAYLOAD.len() as u64,
            written_at_ms: 0,
        };
        builder.push(header, &PAYLOAD, |_| panic!("the entries form one run"));
    }
    let run = builder.finish().unwrap();
    run.slice(run.first()..run.last().next()).unwrap()
}

impl World {
    fn take_actions(&mut self) {
        while let Some(action) = self.reader.next_action() {
            assert_eq!(self.end, None, "{action:?} came after the last action");
            match action {
                ReaderAction::Request(request) => self.requests.push((request, request.from.get())),
                ReaderAction::Cancel(id) => self.requests.retain(|(request, _)| request.id != id),
                ReaderAction::Deliver(entries) => {
                    self.delivered.extend(EntryId::each(entries.ids()).map(EntryId::get));
                    self.reader.on_taken(&entries);
                }
                last => self.end = Some(last),
            }
        }
    }

    fn step(&mut self, index: usize, event: Event) {
        let (request, next) = self.requests[index];
        let is_due = |entry: &u64| *entry <= request.to.get() && request.stripes.contains(*entry);
        let has = |entry: &u64| !self.missing.contains(&(request.bookie, *entry));
        match event {
            Event::Late => self.reader.on_late(request.id),
            Event::Finish if next == request.from.get() => {}
            Event::Send(count) if is_due(&next) && has(&next) => {
                let ids =
                    Vec::from_iter((next..next + count).take_while(|id| is_due(id) && has(id)));
                let ensemble = &self.reader.metadata.fragment_of(EntryId::new(next)).ensemble;
                for &id in &ids {
                    let mut write_set = self.reader.metadata.replication.write_set(id);
                    assert!(
                        write_set.any(|place| ensemble[place] == request.bookie),
                        "{request:?}"
                    );
                }
                self.requests[index].1 = request.stripes.first_from(next + ids.len() as u64);
                self.reader.on_entries(request.id, vec![run_of(&ids)]);
            }
            Event::Send(_) if is_due(&next) => {
                self.requests.remove(index);
                self.reader.on_refused(request.id, Refusal::Absent);
            }
            Event::Send(_) | Event::Finish => {
                self.requests.remove(index);
                self.reader.on_finished(request.id);
            }
        }
        self.take_actions();
    }
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![6 => (1..=4_u64).prop_map(Event::Send), 1 => Just(Event::Late), 1 => Just(Event::Finish)]
}

proptest! {
    #[test]
    fn a_read_delivers_each_entry_in_order_up_to_one_that_no_bookie_has(
        (ensemble, write_quorum) in (1..=7_usize).prop_flat_map(|size| (Just(size), 1..=size.min(4))),
        first in 0..10_u64,
        second_fragment in 1..ENTRIES,
        place in proptest::option::of(any::<Index>()),
        missing in proptest::collection::vec((0..8_usize, 0..ENTRIES), 0..40),
        events in proptest::collection::vec((any::<Index>(), any_event()), 0..300),
    ) {
        let replication = Replication::new(ensemble, write_quorum, 1).unwrap();
        let (ledger, writer) = (LedgerId::new(7).unwrap(), WriterId(Uuid::nil()));
        let mut metadata = LedgerMetadata::new(ledger, writer, replication, (0..ensemble).map(bookie).collect());
        metadata.change_ensemble(EntryId::new(second_fragment), 0, (1..=ensemble).map(bookie).collect());
        let missing: BTreeSet<_> = missing.into_iter().map(|(number, entry)| (bookie(number), entry)).collect();

        let place = place.map(|place| place.index(ensemble));
        let is_wanted = |entry: &u64| place.is_none_or(|place| replication.write_set(*entry).any(|due| due == place));
        let is_readable = |entry: &u64| {
            let ensemble = &metadata.fragment_of(EntryId::new(*entry)).ensemble;
            replication.write_set(*entry).any(|place| !missing.contains(&(ensemble[place], *entry)))
        };
        let readable = Vec::from_iter((first..ENTRIES).filter(is_wanted).take_while(is_readable));
        let unreadable = (first..ENTRIES).filter(is_wanted).find(|entry| !is_readable(entry));

        let preferences = Preferences { place, window_bytes: Some(512 << 10), ..Preferences::default() };
        let reader = Reader::new(metadata, EntryId::new(first)..=EntryId::new(ENTRIES - 1), preferences);
        let mut world = World { reader, missing, requests: Vec::new(), delivered: Vec::new(), end: None };
        world.take_actions();
        let mut events = events.into_iter();
        for _ in 0..10_000 {
            if world.end.is_some() {
                break;
            }
            prop_assert!(!world.requests.is_empty(), "the read is stuck");
            match events.next() {
                Some((request, event)) => world.step(request.index(world.requests.len()), event),
                None => world.step(0, Event::Send(4)),
            }
        }

        prop_assert_eq!(world.delivered, readable);
        match world.end {
            Some(ReaderAction::Fail(failure)) => prop_assert_eq!(Some(failure.entry.get()), unreadable),
            end => prop_assert_eq!((end, unreadable), (Some(ReaderAction::Done), None)),
        }
    }
}
