//! Damage: records that were durable once and are unreadable.

use super::*;

#[tokio::test]
async fn a_corrupt_byte_before_the_last_batch_is_damage() {
    for victim in 0..4 {
        let (disk, all) = six_records();
        let start = all[victim].0.offset;
        let end = all[victim].0.end();
        let next = all[victim + 1].0.offset;
        for offset in start..end {
            disk.flip_bit(&name(1), offset as usize, (offset % 8) as u8);
            let (_, shown, replayed) = reopen(&disk);
            assert_eq!(
                replayed,
                ReplayReport { torn_tail: None, corruptions: vec![range(1, start, next)] }
            );
            assert_eq!(shown, [&all[..victim], &all[victim + 1..]].concat(), "at {offset}");

            let reader = Reader::new(Arc::new(disk.clone()), JOURNAL, Executor::Inline, 0);
            let error = reader.read(all[victim].0).await.unwrap_err();
            assert_eq!(error.to_string(), format!("{} is corrupt at offset {start}", name(1)));
            assert_eq!(reader.read(all[5].0).await.unwrap(), all[5].1);
            disk.flip_bit(&name(1), offset as usize, (offset % 8) as u8);
        }
        assert_eq!(reopen(&disk).1, all);
    }
}

#[test]
fn a_damaged_journal_takes_new_records() {
    let (disk, mut all) = six_records();
    disk.flip_bit(&name(1), all[1].0.offset as usize, 0);
    let corruptions = vec![range(1, all[1].0.offset, all[2].0.offset)];
    let (mut writer, ..) = reopen(&disk);
    all.remove(1);
    all.extend(commit(&mut writer, &payloads(&["seventh"])).unwrap());
    disk.crash(Unsynced::Lost);
    let (_, shown, replayed) = reopen(&disk);
    assert_eq!((shown, replayed), (all, ReplayReport { torn_tail: None, corruptions }));
}

#[test]
fn any_damage_before_the_last_file_is_reported() {
    let (disk, all) = three_files();
    assert_eq!(try_open(&disk, SMALL).unwrap().1, all);
    let len = batch_end(all[1].0);
    let corrupt = |disk: &MemoryDisk, corruption: JournalCorruption| {
        let (_, shown, replayed) = try_open(disk, SMALL).unwrap();
        assert_eq!(replayed, ReplayReport { torn_tail: None, corruptions: vec![corruption] });
        assert_eq!(shown, [all[0].clone(), all[2].clone()]);
    };
    // The last record of a file is no torn tail if another file follows.
    disk.flip_bit(&name(2), all[1].0.end() as usize - 1, 0);
    corrupt(&disk, range(2, START, len));
    disk.flip_bit(&name(2), 20, 0);
    corrupt(&disk, range(2, 0, len));
    disk.remove(&name(2)).unwrap();
    let second = JournalFileNumber(2);
    corrupt(&disk, JournalCorruption::Missing { first: second, last: second });
}

#[test]
fn a_truncated_file_is_reported() {
    let (disk, all) = three_files();
    let handle = disk.open(&name(2)).unwrap();
    handle.set_len(u64::from(START)).unwrap();
    let rest = range(2, START, batch_end(all[1].0));
    assert_eq!(try_open(&disk, SMALL).unwrap().2.corruptions, [rest]);
    handle.set_len(10).unwrap();
    let all_of_it = range(2, 0, batch_end(all[1].0));
    assert_eq!(try_open(&disk, SMALL).unwrap().2.corruptions, [all_of_it]);
}

#[test]
fn a_last_file_with_a_damaged_header_takes_no_more_records() {
    let (disk, all) = three_files();
    disk.flip_bit(&name(3), 3, 3);
    let (mut writer, shown, replayed) = try_open(&disk, SMALL).unwrap();
    assert_eq!(shown, all[..2]);
    assert_eq!(replayed.corruptions, [range(3, 0, batch_end(all[2].0))]);
    let [(location, _)] = commit(&mut writer, &payloads(&["new"])).unwrap().try_into().unwrap();
    assert_eq!((location.file, location.offset), (JournalFileNumber(4), START));
    assert_eq!(try_open(&disk, SMALL).unwrap().1.len(), 3);
}

#[test]
fn a_journal_whose_only_file_was_emptied_is_damaged() {
    let (disk, _) = six_records();
    disk.open(&name(1)).unwrap().set_len(0).unwrap();
    let (mut writer, shown, replayed) = reopen(&disk);
    assert_eq!((shown, replayed.corruptions), (vec![], vec![range(1, 0, 0)]));
    commit(&mut writer, &payloads(&["in the second"])).unwrap();
    assert_eq!(reopen(&disk).2.corruptions, [range(1, 0, 0)]);
}

#[test]
fn random_decay_is_reported_and_never_misread() {
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let disk = MemoryDisk::new();
        create(&disk, JOURNAL).unwrap();
        let all = power_loss::run_until_power_loss(&disk, &mut random);
        for _ in 0..random.usize(1..4) {
            let names = disk.list().unwrap();
            let handle = disk.open(random.choice(&names).unwrap()).unwrap();
            let len = handle.len_bytes().unwrap();
            let garbage: Vec<u8> = (0..random.usize(1..600)).map(|_| random.u8(..3)).collect();
            match random.u8(..3) {
                0 => handle.set_len(random.u64(..=len)).unwrap(),
                1 => handle.write_at(len, &garbage).unwrap(),
                _ => handle.write_at(random.u64(..=len), &garbage).unwrap(),
            }
        }
        let (_, shown, replayed) = try_open(&disk, SEVERAL).unwrap();
        let mut rest = all.iter();
        assert!(shown.iter().all(|one| rest.any(|other| other == one)), "seed {seed}");
        // Only the last batches can disappear without a report, as if they had never been written.
        let is_reported = replayed != ReplayReport::default();
        assert!(is_reported || all.starts_with(&shown), "seed {seed}");
    }
}
