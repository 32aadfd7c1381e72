//! Torn tails: batches that a power loss interrupted.

use super::*;

#[test]
fn a_last_record_torn_at_any_byte_is_cut_off() {
    let (disk, mut writer) = new_journal();
    let all = commit(&mut writer, &payloads(&["first", "second"])).unwrap();
    let start = writer.position().offset;
    let last = commit(&mut writer, &payloads(&["the last one"])).unwrap();
    let whole = read(&disk, &name(1));
    for torn in start..last[0].0.end() {
        let disk = MemoryDisk::new();
        let handle = disk.create(&name(1)).unwrap();
        handle.write_at(0, &whole[..torn as usize]).unwrap();
        let (mut writer, shown, replayed) = reopen(&disk);
        // Less than a header looks like the former contents of a file.
        let torn_bytes = torn - start;
        let torn_tail = TornTail { file: JournalFileNumber(1), offset: start, bytes: torn_bytes };
        let is_seen = torn_bytes as usize >= record::HEADER_BYTES;
        assert_eq!(
            replayed,
            ReplayReport { torn_tail: is_seen.then_some(torn_tail), corruptions: vec![] }
        );
        assert_eq!(shown, all, "torn at {torn}");
        assert_eq!(read(&disk, &name(1)), whole[..start as usize]);

        // No part of it returns after the next batch.
        let more = commit(&mut writer, &payloads(&["more"])).unwrap();
        assert_eq!(more[0].0.offset, start);
        assert_eq!(reopen(&disk).1, [&all[..], &more].concat());
        assert_eq!(reopen(&disk).2, ReplayReport::default());
    }
}

#[test]
fn a_torn_batch_is_cut_off_although_valid_records_of_it_follow() {
    let (disk, all) = six_records();
    disk.flip_bit(&name(1), all[4].0.offset as usize + 30, 0);
    let (_, shown, replayed) = reopen(&disk);
    assert_eq!(shown, all[..4]);
    let offset = all[4].0.offset;
    let bytes = batch_end(all[5].0) - offset;
    let torn_tail = Some(TornTail { file: JournalFileNumber(1), offset, bytes });
    assert_eq!(replayed, ReplayReport { torn_tail, corruptions: vec![] });
    assert_eq!(reopen(&disk).2, ReplayReport::default());
}

#[test]
fn the_valid_beginning_of_a_torn_batch_stays_in_the_journal() {
    let (disk, all) = six_records();
    disk.flip_bit(&name(1), all[5].0.offset as usize + 30, 0);
    for _ in 0..2 {
        let (mut writer, shown, replayed) = reopen(&disk);
        assert_eq!(shown[..5], all[..5]);
        assert_eq!(replayed.corruptions, []);
        commit(&mut writer, &payloads(&["after it"])).unwrap();
        disk.crash(Unsynced::Lost);
    }
}
