//! Power losses at any step.

use super::*;

#[test]
#[ignore = "needs --profile optimised"]
fn acknowledged_records_survive_a_power_loss_at_any_step() {
    let mut steps = 0;
    for seed in 0..40 {
        for step in 1.. {
            let disk = MemoryDisk::new();
            create(&disk, JOURNAL).unwrap();
            disk.lose_power_at(step);
            let acknowledged = run_until_power_loss(&disk, &mut fastrand::Rng::with_seed(seed));
            let is_over = disk.list().is_ok();
            let unsynced = match step % 3 {
                0 => Unsynced::Lost,
                1 => Unsynced::Prefix { bytes: fastrand::Rng::with_seed(step).usize(..3000) },
                _ => Unsynced::Sectors { seed: seed * 1000 + step },
            };
            disk.crash(unsynced);

            let at = format!("seed {seed}, step {step}, {unsynced:?}");
            check_recovery(&disk, &acknowledged, &at);
            steps += 1;
            if is_over {
                break;
            }
        }
    }
    assert!(steps > 1000, "{steps} steps");
}

#[test]
fn acknowledged_records_survive_a_power_loss_while_zeros_are_written_or_overwritten() {
    // The steps cover several writes of zeros, and the start of the next file.
    for step in 1..=30 {
        let (disk, mut writer, mut acknowledged) = zero_fill::with_zeros_ahead();
        disk.lose_power_at(step);
        while let Ok(records) = commit(&mut writer, &[vec![1; 700], vec![0; 700], vec![2; 700]]) {
            acknowledged.extend(records);
        }
        let mut outcomes = vec![Unsynced::Lost];
        outcomes.extend([10, 1000, 6000].map(|bytes| Unsynced::Prefix { bytes }));
        outcomes.extend((0..4).map(|seed| Unsynced::Sectors { seed: seed * 1000 + step }));
        for unsynced in outcomes {
            let at = format!("step {step}, {unsynced:?}");
            check_recovery(&disk.copy_after_crash(unsynced), &acknowledged, &at);
        }
    }
}

/// Checks that a journal has the acknowledged records after a power loss, and takes new ones.
fn check_recovery(disk: &MemoryDisk, acknowledged: &Records, at: &str) {
    let (mut writer, mut shown, replayed) = try_open(disk, SEVERAL).expect(at);
    assert_eq!(replayed.corruptions, [], "{at}");
    assert_eq!(shown[..acknowledged.len()], *acknowledged, "{at}");

    // The replayed records and the next one survive another power loss.
    shown.extend(commit(&mut writer, &payloads(&["after"])).expect(at));
    disk.crash(Unsynced::Lost);
    let (_, again, replayed) = try_open(disk, SEVERAL).expect(at);
    assert_eq!((again, replayed), (shown, ReplayReport::default()), "{at}");
}

/// Appends batches of random records, and sometimes opens the journal again, until the power is lost or
/// there are enough. Returns the acknowledged records.
pub(super) fn run_until_power_loss(disk: &MemoryDisk, random: &mut fastrand::Rng) -> Records {
    let mut acknowledged = Vec::new();
    let mut run = || -> Result<(), JournalError> {
        let (mut writer, ..) = try_open(disk, SEVERAL)?;
        for _ in 0..12 {
            if random.u8(..4) == 0 {
                writer = try_open(disk, SEVERAL)?.0;
            }
            let batch: Vec<_> =
                (0..random.usize(1..5)).map(|_| vec![random.u8(..); random.usize(..900)]).collect();
            acknowledged.extend(commit(&mut writer, &batch)?);
        }
        Ok(())
    };
    // No other error may end it.
    if let Err(error) = run() {
        assert!(error.to_string().contains("the disk has no power"), "{error}");
    }
    acknowledged
}

#[test]
fn a_new_file_is_durable_before_its_first_record() {
    let (disk, mut all) = three_files();
    disk.crash(Unsynced::Lost);
    assert_eq!(try_open(&disk, SMALL).unwrap().1, all);

    // As if the process had ended before it synced the name of the new file.
    disk.rename(&name(3), "elsewhere").unwrap();
    disk.sync_names().unwrap();
    disk.rename("elsewhere", &name(3)).unwrap();
    let (mut writer, ..) = reopen(&disk);
    all.extend(commit(&mut writer, &payloads(&["into the third"])).unwrap());
    disk.crash(Unsynced::Lost);
    assert_eq!(reopen(&disk).1, all);
}

#[test]
fn an_interrupted_creation_of_a_file_is_repeated() {
    for len in [0, 8, u64::from(START), u64::from(3 * BLOCK)] {
        let (disk, all) = three_files();
        disk.create("spare-fresh").unwrap().set_len(len).unwrap();
        let (mut writer, shown, replayed) = try_open(&disk, SMALL).unwrap();
        assert_eq!((&shown, replayed), (&all, ReplayReport::default()));
        let [(location, _)] = commit(&mut writer, &payloads(&["new"])).unwrap().try_into().unwrap();
        assert_eq!((location.file, location.offset), (JournalFileNumber(4), START));
        assert_eq!(disk.list().unwrap(), [name(1), name(2), name(3), name(4)]);
        assert_eq!(try_open(&disk, SMALL).unwrap().1.len(), 4);
    }
}
