use std::ops::Range;

use proptest::prelude::*;
use proptest::sample::Index;

use super::*;
use crate::entry::set_checksum;

/// Returns the entries of a writer that appends payloads of these sizes at once.
fn entries(sizes: &[usize]) -> Vec<Entry> {
    let mut length = 0;
    let entry = |(id, size): (u64, &usize)| {
        length += *size as u64;
        let header = EntryHeader {
            ledger: LedgerId::new(7).unwrap(),
            entry: EntryId::new(id),
            last_add_confirmed: Some(EntryId::new(2)),
            length,
            written_at_ms: 1000,
        };
        Entry::encode(header, &vec![id.to_le_bytes()[0]; *size])
    };
    (10..).zip(sizes).map(entry).collect()
}

fn pack_all(entries: &[Entry]) -> Vec<Run> {
    let mut builder = RunBuilder::default();
    let mut runs = Vec::new();
    entries.iter().for_each(|entry| builder.push_entry(entry.clone(), |run| runs.push(run)));
    runs.extend(builder.finish());
    runs
}

#[test]
fn a_run_ends_at_its_limits() {
    let counts =
        |sizes: &[usize]| pack_all(&entries(sizes)).iter().map(Run::count).collect::<Vec<_>>();
    assert_eq!(counts(&[128; 300]), [125, 125, 50]);
    assert_eq!(counts(&[0; 513]), [512, 1]);
    assert_eq!(counts(&[1, 4096, 4097, 1, 1]), [2, 1, 2]);
}

#[test]
fn a_selection_has_the_same_entries_in_the_fewest_runs() {
    let entries = entries(&[5, 0, 300, 7, 7, 1, 2, 3, 9]);
    let run = pack_all(&entries).remove(0);
    for (period, mask, from, counts) in [
        (3, 0b110, 0, &[2, 2, 2][..]),
        (5, 0b11001, 0, &[1, 3, 1]),
        (1, 1, 14, &[5]),
        (64, 1, 0, &[]),
    ] {
        let stripes = Stripes::new(period, mask).unwrap();
        let mut runs = Vec::new();
        run.select(stripes, EntryId::new(from), |run| {
            runs.push(Run::decode(run.bytes().clone()).unwrap())
        });

        let is_selected =
            |entry: &&Entry| entry.id().get() >= from && stripes.contains(entry.id().get());
        assert!(runs.iter().flat_map(Run::entries).eq(entries.iter().filter(is_selected).cloned()));
        assert_eq!(Vec::from_iter(runs.iter().map(Run::count)), counts);
    }
}

#[test]
fn traces_show_no_payloads() {
    let run = pack_all(&entries(&[5, 5, 5])).remove(0);
    assert_eq!(format!("{run:?}"), "entries 10 to 12 of ledger 7");
}

#[test]
fn the_format_is_stable() {
    let run = pack_all(&entries(&[1, 0, 2])).remove(0);
    let numbers = [7_u64, 10, 3, 1, 1000].map(u64::to_le_bytes).concat();
    let expected = [&[2, 0, 52, 0], &numbers[..], &[9, 0, 0, 0], &[1, 0, 10, 0, 0, 2, 0, 12, 12]];
    assert_eq!(run.bytes()[4..], expected.concat());
    assert!(matches!(Entry::decode(run.bytes().clone()), Err(EntryError::TooNew(_))));
}

proptest! {
    #[test]
    fn any_entries_are_unpacked_to_the_same_bytes(
        sizes in prop::collection::vec(prop_oneof![9 => 0_usize..200, 1 => 4000_usize..4200], 1..200),
        changes: Vec<(Index, u8)>,
    ) {
        let mut entries = entries(&sizes);
        for (at, field) in changes.iter().take(8) {
            let entry = at.get_mut(&mut entries);
            let mut header = entry.header;
            match field % 5 {
                0 => header.ledger = LedgerId::MAX,
                1 => header.entry = header.entry.next(),
                2 => header.last_add_confirmed = None,
                3 => header.length = u64::MAX,
                _ => header.written_at_ms += 1,
            }
            *entry = Entry::encode(header, &entry.payload());
        }
        let runs = pack_all(&entries);
        prop_assert_eq!(&runs.iter().flat_map(Run::entries).collect::<Vec<_>>(), &entries);
        for run in runs {
            prop_assert_eq!(&Run::decode(run.bytes().clone()).unwrap(), &run);
            let mut written = BytesMut::new();
            run.parts().for_each(|part| part.write_to(&mut written));
            let found = run.ids().flat_map(|id| run.get(id).unwrap().encoded().to_vec());
            prop_assert_eq!(&written, &found.collect::<Vec<_>>());
            prop_assert_eq!(written.len(), run.unpacked_bytes());
            prop_assert_eq!(run.get(run.last().next()), None);
        }
    }

    #[test]
    fn an_excerpt_has_the_same_entries_unless_its_bytes_have_changed(
        sizes in prop::collection::vec(prop_oneof![0_usize..9, 1020_usize..1024, 0_usize..4097], 2..40),
        ends: [Index; 2],
        at: Index,
    ) {
        let entries = entries(&sizes);
        let run = pack_all(&entries).remove(0);
        let mut ends = ends.map(|it| it.index(run.count().into()));
        ends.sort_unstable();
        let wanted = &entries[ends[0]..=ends[1]];
        let ids = entries[ends[0]].id()..entries[ends[1]].id().next();

        let outline = RunOutline::of(run.bytes()).unwrap();
        let excerpt = outline.excerpt(run.ledger(), ids.clone()).unwrap();
        let Range { start, end } = excerpt.needed_bytes();
        let mut needed = run.bytes()[start.into()..end.into()].to_vec();
        let encoded = excerpt.encode(&needed, 7).unwrap().freeze().slice(7..);
        prop_assert_eq!(Run::decode(encoded).unwrap(), pack_all(wanted).remove(0));

        *at.get_mut(&mut needed) ^= 1;
        prop_assert_eq!(excerpt.encode(&needed, 7), None);
        let mut changed = run.bytes().to_vec();
        *at.get_mut(&mut changed) ^= 1;
        prop_assert!(RunOutline::of(&changed).is_none());
        prop_assert!(outline.excerpt(LedgerId::MAX, ids.clone()).is_none());
        prop_assert!(outline.excerpt(run.ledger(), EntryId::new(9)..ids.end).is_none());
        prop_assert!(outline.excerpt(run.ledger(), ids.start..run.last().next().next()).is_none());
    }

    #[test]
    fn a_changed_run_is_rejected_or_consistent(at: Index, byte: u8, cut: Index) {
        let run = pack_all(&entries(&[3, 0, 1, 7])).remove(0);
        prop_assert!(Run::decode(run.bytes().slice(..cut.index(run.bytes().len()))).is_err());
        let mut changed = run.bytes().to_vec();
        *at.get_mut(&mut changed) = byte;
        prop_assert!(changed == run.bytes()[..] || Run::decode(changed.clone().into()).is_err());
        // A faulty client computes a valid checksum.
        set_checksum(&mut changed);
        let is_outlined = RunOutline::of(&changed).is_some();
        let decoded = Run::decode(changed.into());
        prop_assert_eq!(is_outlined, decoded.as_ref().is_ok_and(|run| run.count() > 1));
        if let Ok(run) = decoded {
            prop_assert!(run.entries().map(|entry| entry.id()).eq(run.ids()));
        }
    }
}
