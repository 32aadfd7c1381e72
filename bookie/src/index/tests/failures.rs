//! Power losses, failed syncs, full disks, and flipped bits.

use futures::FutureExt;
use inkfast_disk::BLOCK_BYTES;

use super::measure::long;
use super::*;

/// Returns checkpoints that cover all changes: entries that are new, moved or between others,
/// ledgers that change or are emptied, a file that grows and shrinks.
fn history() -> Vec<Checkpoint> {
    let many = |ids: std::ops::Range<u64>, batch| locations(ids, batch, 1000);
    vec![
        Checkpoint {
            entries: (0..4).map(|id| (ledger(id), many(0..1500, 1))).collect(),
            ledgers: (0..8).map(|id| (ledger(id.into()), stored_ledger(id))).collect(),
            ..checkpoint(1)
        },
        Checkpoint {
            entries: [(ledger(1), many(1400..1600, 9)), (ledger(5), many(70..90, 9))].into(),
            ..checkpoint(9)
        },
        Checkpoint {
            emptied: [ledger(0), ledger(1), ledger(2)].into(),
            ledgers: [(ledger(0), stored_ledger(5))].into(),
            ..checkpoint(17)
        },
        Checkpoint { entries: [(ledger(5), many(60..70, 18))].into(), ..checkpoint(18) },
        Checkpoint {
            entries: (2..8).map(|id| (ledger(id), many(90..900, 19))).collect(),
            ..checkpoint(19)
        },
    ]
}

/// Commits checkpoints until one fails. Returns the number of successful ones in the error.
fn run(disk: &MemoryDisk, history: &[Checkpoint]) -> Result<(), usize> {
    let index = open(disk).map_err(|_| 0_usize)?;
    for (done, checkpoint) in history.iter().enumerate() {
        index.commit(checkpoint).map_err(|_| done)?;
    }
    Ok(())
}

/// Returns the model before the first checkpoint, and after each one.
fn models(history: &[Checkpoint]) -> Vec<Model> {
    let mut models = vec![Model::default()];
    for checkpoint in history {
        let mut model = models[models.len() - 1].clone();
        model.commit(checkpoint);
        models.push(model);
    }
    models
}

/// Asserts that an index has the state after `done` checkpoints, or after one more.
fn assert_has(disk: &MemoryDisk, models: &[Model], done: usize) {
    let index = open(disk).unwrap();
    let position = index.replay_start().unwrap().map(|start| start.position);
    let found = models[done..].iter().take(2).find(|model| model.position == position);
    let found =
        found.unwrap_or_else(|| panic!("after {done} checkpoints the position is {position:?}"));
    found.assert_equals(&index).unwrap();
}

#[test]
#[ignore = "needs --profile optimised"]
fn a_power_loss_leaves_the_last_checkpoint_or_the_one_in_progress() {
    let history = history();
    let models = models(&history);
    for change in 1.. {
        let mut ended = true;
        let fates = [
            Unsynced::Lost,
            // Within the checksum of the file's header, or within redb's first page.
            Unsynced::Prefix { bytes: 10 },
            Unsynced::Prefix { bytes: 100 },
            Unsynced::Prefix { bytes: 3 * BLOCK_BYTES },
            Unsynced::Sectors { seed: change },
            Unsynced::Sectors { seed: !change },
        ];
        // Each fate is tried at every sixth change, with INKFAST_LONG at every one.
        let (skipped, step) = if long() { (0, 1) } else { (change % 6, 6) };
        for fate in fates.into_iter().skip(skipped.try_into().unwrap()).step_by(step) {
            let disk = MemoryDisk::new();
            disk.lose_power_at(change);
            let done = run(&disk, &history);
            ended &= done.is_ok() && disk.list().is_ok();
            disk.crash(fate);
            // Another power loss while the index is opened.
            disk.lose_power_at(1 + change % 7);
            drop(open(&disk));
            disk.crash(fate);
            assert_has(&disk, &models, done.map_or_else(|done| done, |()| history.len()));
        }
        if ended {
            assert!(change > 50, "only {change} changes");
            return;
        }
    }
}

#[test]
fn a_failed_sync_loses_one_checkpoint_and_no_read() {
    let history = history();
    let models = models(&history);
    for failing in 0..history.len() {
        let disk = MemoryDisk::new();
        let index = open(&disk).unwrap();
        history[..failing].iter().for_each(|checkpoint| {
            index.commit(checkpoint).unwrap();
        });
        disk.fail_next_sync();
        let error = index.commit(&history[failing]).unwrap_err();
        assert!(matches!(error, IndexError::Io(_)), "{error}");
        models[failing].assert_equals(&index).unwrap();
        let left = disk.copy();
        history[failing..].iter().for_each(|checkpoint| {
            index.commit(checkpoint).unwrap();
        });
        models[history.len()].assert_equals(&index).unwrap();
        drop(index);
        disk.crash(Unsynced::Lost);
        assert_has(&disk, &models, history.len());
        assert_has(&left, &models, failing);
    }
}

#[test]
#[ignore = "needs --profile optimised"]
fn a_flipped_bit_causes_an_error_or_no_difference() {
    let history = history();
    let model = models(&history).pop().unwrap();
    let disk = MemoryDisk::new();
    run(&disk, &history).unwrap();
    let file_bytes = usize::try_from(disk.open(FILE).unwrap().len_bytes().unwrap()).unwrap();
    let mut random = fastrand::Rng::with_seed(7);
    let mut corrupt = 0;
    // The first blocks, and with INKFAST_LONG all others instead of every fifth one.
    let others = (3..file_bytes / BLOCK_BYTES).step_by(if long() { 1 } else { 5 });
    let blocks: Vec<_> = (0..3).chain(others).collect();
    for &block in &blocks {
        // The first blocks are used completely.
        let tries = if block < 3 || long() { 60 } else { 3 };
        for attempt in 0..tries {
            let disk = disk.copy();
            let within = random.usize(..if block < 3 { 600 } else { BLOCK_BYTES });
            let flip = || disk.flip_bit(FILE, block * BLOCK_BYTES + within, attempt % 8);
            let responses = if attempt % 2 == 0 {
                flip();
                open(&disk).and_then(|index| model.assert_equals(&index))
            } else {
                let index = open(&disk).unwrap();
                flip();
                model.assert_equals(&index)
            };
            if let Err(error) = responses {
                assert!(matches!(error, IndexError::Corrupt(_)), "{error}");
                corrupt += 1;
            }
        }
    }
    assert!(
        corrupt > blocks.len() / 2,
        "only {corrupt} flipped bits were detected in {} blocks",
        blocks.len()
    );
}

/// redb reports the error of the disk only once, but every call has to report the damage.
#[test]
fn damage_is_reported_by_every_later_call() {
    let disk = MemoryDisk::new();
    run(&disk, &history()).unwrap();
    let index = Index::open(&disk, JOURNAL, 0).unwrap();
    let file_bytes = usize::try_from(disk.open(FILE).unwrap().len_bytes().unwrap()).unwrap();
    (3..file_bytes / BLOCK_BYTES).for_each(|block| disk.flip_bit(FILE, block * BLOCK_BYTES, 0));
    for _ in 0..2 {
        let error = index.find(ledger(3), &entries_of([5])).unwrap_err();
        assert!(matches!(&error, IndexError::Corrupt(why) if why.contains("page")), "{error}");
    }
}

#[test]
fn a_truncated_or_foreign_file_is_damaged() {
    let disk = MemoryDisk::new();
    run(&disk, &history()).unwrap();
    let file = disk.open(FILE).unwrap();
    for len_bytes in [file.len_bytes().unwrap() - 1, 3 * BLOCK_BYTES as u64, 100, 0] {
        file.set_len(len_bytes).unwrap();
        let error = open(&disk).err().unwrap();
        assert!(matches!(error, IndexError::Corrupt(_)), "{error}");
    }
    file.write_at(0, &[7; 5 * BLOCK_BYTES]).unwrap();
    let error = open(&disk).err().unwrap();
    assert!(matches!(error, IndexError::Corrupt(_)), "{error}");
    Index::remove(&disk).unwrap();
    assert_eq!(open(&disk).unwrap().replay_start().unwrap(), None);
}

/// A bookie that the first release wrote may have lost entries, and must not call them absent.
#[test]
fn the_mark_of_the_first_release_for_a_damaged_journal_is_an_omission() {
    let disk = MemoryDisk::new();
    let index = open(&disk).unwrap();
    let mark = index.database.write(false, |tables| {
        tables.open_table(META)?.insert("damaged", [].as_slice())?;
        Ok(())
    });
    mark.unwrap();
    let omission = index.omission().unwrap().unwrap();
    assert!(
        omission.corrupt && omission.concerns_all() && omission.unread_before.is_none(),
        "{omission:?}"
    );
}

#[test]
fn a_newer_format_is_refused() {
    let disk = MemoryDisk::new();
    drop(open(&disk).unwrap());
    let file = disk.open(FILE).unwrap();
    let mut block = [0; BLOCK_BYTES];
    file.read_at(0, &mut block).unwrap();
    block[12] = 3;
    let checksum = crc32c::crc32c(&block[12..]);
    block[8..12].copy_from_slice(&checksum.to_le_bytes());
    for copy in 0..2 {
        file.write_at(copy * BLOCK_BYTES as u64, &block).unwrap();
    }
    let refused = open(&disk).err().unwrap();
    assert!(matches!(&refused, IndexError::Refused(why) if why.contains("newer")), "{refused}");
}

#[test]
fn corruption_that_is_found_on_reopening_is_signalled() {
    let history = history();
    let disk = MemoryDisk::new();
    let index = open(&disk).unwrap();
    index.commit(&history[0]).unwrap();
    // The error closes the database, so the next call reads the file again.
    disk.fail_next_sync();
    assert!(matches!(index.commit(&history[1]), Err(IndexError::Io(_))));
    assert_eq!(index.corrupt().now_or_never(), None);

    disk.open(FILE).unwrap().set_len(100).unwrap();
    assert!(matches!(index.commit(&history[1]), Err(IndexError::Corrupt(_))));
    assert_eq!(index.corrupt().now_or_never(), Some(()));
}
