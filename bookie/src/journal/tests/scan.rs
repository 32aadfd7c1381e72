//! Scans of whole files.

use super::*;

#[derive(Debug, PartialEq, Eq)]
enum Scanned {
    Record(RecordLocation, Vec<u8>),
    Corruption(u32, u32),
}

/// Scans a file in steps of this length.
fn scan(disk: &MemoryDisk, number: JournalFileNumber, end: u32, step: u32) -> Vec<Scanned> {
    let reader = Reader::new(Arc::new(disk.clone()), JOURNAL, Executor::Inline, 0);
    let mut seen = Vec::new();
    let mut from = Some(0);
    while let Some(offset) = from {
        let before = seen.len();
        let mut visit = |found: ScanItem<'_>| {
            seen.push(match found {
                ScanItem::Record(location, _, payload) => {
                    Scanned::Record(location, payload.to_vec())
                }
                ScanItem::Corruption { offset, bytes } => Scanned::Corruption(offset, bytes),
            });
        };
        from = reader.scan(number, offset..end, step, &mut visit).unwrap();
        assert!(seen.len() > before || end == START, "a step without an item");
    }
    seen
}

#[test]
fn a_scan_reports_every_record_and_every_damaged_range() {
    let (disk, mut writer) = new_journal();
    let mut all = Vec::new();
    for number in 0..6 {
        let some = payloads(&[&number.to_string(), "b", &"c".repeat(5000)]);
        all.extend(commit(&mut writer, &some).unwrap());
    }
    let first = JournalFileNumber::FIRST;
    let end = writer.files()[&first];
    let records: Vec<_> =
        all.into_iter().map(|(location, it)| Scanned::Record(location, it)).collect();
    for step in [1, 6000, u32::MAX] {
        assert_eq!(scan(&disk, first, end, step), records, "in steps of {step}");
    }
    // The scan stops at the given end.
    let Scanned::Record(last, _) = records[records.len() - 1] else { unreachable!() };
    assert_eq!(scan(&disk, first, last.offset, 1), records[..records.len() - 1]);

    for bad in 0..records.len() {
        let disk = disk.copy();
        let Scanned::Record(location, _) = records[bad] else { unreachable!() };
        disk.flip_bit(&first.to_string(), location.offset as usize + record::HEADER_BYTES, 3);
        let next = match records.get(bad + 1) {
            Some(Scanned::Record(location, _)) => location.offset,
            _ => end,
        };
        for step in [1, u32::MAX] {
            let seen = scan(&disk, first, end, step);
            assert_eq!(seen[..bad], records[..bad]);
            assert_eq!(seen[bad], Scanned::Corruption(location.offset, next - location.offset));
            assert_eq!(seen[bad + 1..], records[bad + 1..]);
        }
    }

    let cut = disk.copy();
    cut.open(&first.to_string()).unwrap().set_len(u64::from(last.offset) + 7).unwrap();
    let corruption = Scanned::Corruption(last.offset, end - last.offset);
    assert_eq!(scan(&cut, first, end, 1).last(), Some(&corruption), "of a file that was cut");
    disk.flip_bit(&first.to_string(), 30, 0);
    assert_eq!(scan(&disk, first, end, 1), [Scanned::Corruption(0, end)], "without its header");
}

#[test]
fn a_scan_finds_records_of_all_sizes_on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    scan_records_of_all_sizes(Arc::new(OsDisk::open(dir.path()).unwrap()));
}

#[test]
fn a_scan_finds_records_of_all_sizes_with_buffered_io() {
    let dir = tempfile::tempdir().unwrap();
    scan_records_of_all_sizes(Arc::new(OsDisk::open(dir.path()).unwrap().with_buffered_io()));
}

fn scan_records_of_all_sizes(disk: Arc<OsDisk>) {
    create(&*disk, JOURNAL).unwrap();
    let (mut writer, _) =
        open(disk.clone(), settings(JOURNAL_FILE_BYTES_MAX), None, &mut |_, _, _| Ok(())).unwrap();
    let mut all = Vec::new();
    for bytes in [1, 700_000, PAYLOAD_BYTES_MAX, 5000, 400_000, PAYLOAD_BYTES_MAX - 1, 0] {
        let byte = u8::try_from(bytes % 251).unwrap();
        let some = [vec![byte; 3000], vec![byte; bytes], vec![byte; 10]];
        all.extend(commit(&mut writer, &some).unwrap());
    }
    let end = writer.files()[&JournalFileNumber::FIRST];
    // A torn journal may end like this.
    let unaligned = end - 8;
    disk.open(&name(1)).unwrap().set_len(u64::from(unaligned)).unwrap();
    for (step, end) in [(1, unaligned), (50_000, unaligned), (1 << 20, unaligned), (u32::MAX, end)]
    {
        let reader = Reader::new(disk.clone(), JOURNAL, Executor::Inline, 0);
        let mut seen = Vec::new();
        let mut from = Some(0);
        while let Some(offset) = from {
            let mut visit = |found: ScanItem<'_>| {
                let ScanItem::Record(location, _, payload) = found else { panic!("{found:?}") };
                seen.push((location, payload.to_vec()));
            };
            from = reader.scan(JournalFileNumber::FIRST, offset..end, step, &mut visit).unwrap();
        }
        assert!(seen == all, "in steps of {step}");
    }
}
