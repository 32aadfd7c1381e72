//! The files after crashes, failed syncs, and writes to a full disk.

use std::thread;

use super::*;

fn contents(disk: &MemoryDisk, name: &str) -> Vec<u8> {
    let file = disk.open(name).unwrap();
    let mut bytes = vec![0; index(file.len_bytes().unwrap())];
    file.read_at(0, &mut bytes).unwrap();
    bytes
}

/// A disk with a file of 512 durable `a` and 1024 unsynced `b`.
fn half_synced() -> MemoryDisk {
    let disk = MemoryDisk::new();
    let file = disk.create("file").unwrap();
    disk.sync_names().unwrap();
    file.write_at(0, &[b'a'; 512]).unwrap();
    file.sync_data().unwrap();
    file.write_at(512, &[b'b'; 1024]).unwrap();
    disk
}

#[test]
fn crash_loses_unsynced_bytes_and_names() {
    let disk = half_synced();
    disk.create("other").unwrap().sync_data().unwrap();
    disk.rename("file", "renamed").unwrap();
    disk.crash(Unsynced::Lost);
    assert_eq!(disk.list().unwrap(), ["file"]);
    assert_eq!(contents(&disk, "file"), [b'a'; 512]);
}

#[test]
fn crash_tears_unsynced_writes() {
    let disk = half_synced();
    disk.crash(Unsynced::Prefix { bytes: 700 });
    assert_eq!(contents(&disk, "file"), [vec![b'a'; 512], vec![b'b'; 700]].concat());

    let outcomes = outcomes_of_crashes(&half_synced());
    assert!(outcomes.iter().all(|bytes| bytes.starts_with(&[b'a'; 512])));
    // No sector, the first, the second, both; and the new length without either or one of them.
    assert_eq!(outcomes.len(), 6);
}

#[test]
fn crash_may_keep_an_overwritten_sector() {
    let disk = half_synced();
    let file = disk.open("file").unwrap();
    for byte in *b"cd" {
        file.write_at(0, &[byte; 512]).unwrap();
    }
    let firsts: BTreeSet<u8> =
        outcomes_of_crashes(&disk).into_iter().map(|bytes| bytes[0]).collect();
    assert_eq!(firsts, BTreeSet::from(*b"acd"));
    assert_eq!(contents(&disk, "file")[0], b'd', "a copy leaves the disk as it is");
}

fn outcomes_of_crashes(disk: &MemoryDisk) -> BTreeSet<Vec<u8>> {
    let crashed = (0..64).map(|seed| disk.copy_after_crash(Unsynced::Sectors { seed }));
    crashed.map(|disk| contents(&disk, "file")).collect()
}

#[test]
fn bytes_of_a_failed_sync_are_lost_even_if_the_next_succeeds() {
    let disk = half_synced();
    let file = disk.open("file").unwrap();
    disk.fail_next_sync();
    file.sync_data().unwrap_err();
    assert_eq!(contents(&disk, "file")[512], b'b');
    file.sync_data().unwrap();
    disk.crash(Unsynced::Lost);
    assert_eq!(contents(&disk, "file"), [vec![b'a'; 512], vec![0; 1024]].concat());
}

#[test]
fn syncs_fail_until_they_are_allowed_again() {
    let disk = half_synced();
    let file = disk.open("file").unwrap();
    disk.fail_syncs("file", true);
    for _ in 0..2 {
        file.sync_data().unwrap_err();
    }
    disk.fail_syncs("file", false);
    file.sync_data().unwrap();
    disk.crash(Unsynced::Lost);
    assert_eq!(contents(&disk, "file").len(), 1536);
}

#[test]
fn syncs_hang_until_the_guard_is_dropped() {
    let disk = half_synced();
    let file = disk.open("file").unwrap();
    let hanging = disk.hang_syncs("file");
    let syncing = thread::spawn(move || file.sync_data());
    assert_eq!(contents(&disk, "file").len(), 1536, "reads continue");
    assert_eq!(disk.data_syncs(), 1);
    drop(hanging);
    syncing.join().unwrap().unwrap();
    assert_eq!(disk.data_syncs(), 2);
}

#[test]
fn full_disk_writes_as_much_as_fits() {
    let disk = half_synced();
    disk.set_capacity_bytes(Some(1600));
    let file = disk.open("file").unwrap();
    let error = file.write_at(1500, &[b'c'; 200]).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(contents(&disk, "file")[1500..], [b'c'; 100]);
    let Space { capacity_bytes, free_bytes, .. } = disk.space().unwrap();
    assert_eq!((capacity_bytes, free_bytes), (1600, 0));
    disk.set_capacity_bytes(None);
    file.write_at(1500, &[b'c'; 200]).unwrap();
}

#[test]
fn reserved_space_is_left_on_a_full_disk() {
    let disk = half_synced();
    let file = disk.open("file").unwrap();
    file.reserve(1536, 100).unwrap();
    disk.set_capacity_bytes(Some(0));
    disk.create("other").unwrap().write_at(0, b"x").unwrap_err();
    file.write_at(1536, &[b'c'; 100]).unwrap();
    file.write_at(1636, b"c").unwrap_err();
}

#[test]
fn all_calls_fail_without_power() {
    let disk = half_synced();
    let file = disk.open("file").unwrap();
    disk.lose_power_at(2);
    file.write_at(0, b"x").unwrap();
    file.sync_data().unwrap_err();
    file.write_at(0, b"y").unwrap_err();
    disk.list().unwrap_err();
    disk.crash(Unsynced::Lost);
    assert_eq!(contents(&disk, "file"), [b'a'; 512]);
}
