//! Which bookie directories belong to, also after crashes.

use inkfast_disk::{MemoryDisk, Unsynced};

use super::*;

const CLUSTER: Uuid = Uuid::from_u128(1);

fn given(disks: &[&MemoryDisk]) -> GivenDirectories {
    let directory = |(number, disk): (usize, &&MemoryDisk)| {
        let disk: Arc<dyn Disk> = Arc::new((*disk).clone());
        Directory { path: format!("d{number}").into(), disk }
    };
    let opened = disks.iter().enumerate().map(directory).collect();
    GivenDirectories { opened, unavailable: Vec::new() }
}

fn claim_all(disks: &[&MemoryDisk]) -> Result<ClaimedDirectories, Error> {
    claim(check(given(disks), None)?, CLUSTER, "b1")
}

/// Expects that all directories belong to one bookie, and returns their journals in order.
fn journals(disks: &[&MemoryDisk]) -> Vec<Uuid> {
    let mut claimed = claim_all(disks).unwrap();
    assert!(claimed.unavailable.is_empty(), "{:?}", claimed.unavailable);
    claimed.usable.sort_by_key(|(dir, _)| dir.path.clone());
    claimed.usable.into_iter().map(|(_, journal)| journal).collect()
}

fn error(claimed: Result<ClaimedDirectories, Error>) -> String {
    claimed.err().expect("the directories are refused").to_string()
}

#[test]
fn directories_may_be_given_in_any_order() {
    let [a, b, c] = [(); 3].map(|()| MemoryDisk::new());
    let two = journals(&[&a, &b]);
    assert_eq!(journals(&[&b, &a]), [two[1], two[0]]);
    let three = journals(&[&c, &a, &b]);
    assert_eq!(three[1..], two);
    for disk in [&a, &b, &c] {
        let identity = identity::load(disk, &PathBuf::new()).unwrap().unwrap();
        assert_eq!(identity.journals, three.iter().copied().collect());
    }
}

#[test]
fn directory_without_a_list_of_journals_can_be_joined_by_others() {
    let old = MemoryDisk::new();
    let new = MemoryDisk::new();
    let first = journals(&[&old]);
    assert_eq!(journals(&[&new, &old])[1], first[0]);
}

#[test]
fn missing_directory_is_reported_and_not_replaced_by_an_empty_one() {
    let [a, b, empty] = [(); 3].map(|()| MemoryDisk::new());
    let two = journals(&[&a, &b]);
    let claimed = claim_all(&[&a, &empty]).unwrap();
    assert_eq!(claimed.usable.len(), 1);
    let errors: Vec<_> = claimed.unavailable.iter().map(ToString::to_string).collect();
    assert_eq!(errors.len(), 1);
    assert!(errors[0].contains("directory d1") && errors[0].contains("mount"), "{errors:?}");
    let omitted = claim_all(&[&a]).unwrap().unavailable[0].to_string();
    assert!(omitted.contains(&two[1].to_string()), "{omitted}");
    assert!(empty.list().unwrap().is_empty());
    assert_eq!(journals(&[&a, &b]), two);
}

#[test]
fn lost_directory_is_replaced_only_by_an_empty_one_of_the_same_bookie() {
    let [a, b, empty] = [(); 3].map(|()| MemoryDisk::new());
    let two = journals(&[&a, &b]);
    let bookie = identity::load(&a, &PathBuf::new()).unwrap().unwrap().bookie.id;
    let rejoin =
        |disks: &[&MemoryDisk], bookie| claim(check(given(disks), Some(bookie))?, CLUSTER, "b1");
    let not_empty = error(rejoin(&[&a], bookie));
    assert!(not_empty.contains("directory is not empty"), "{not_empty}");
    let other = error(rejoin(&[&a, &empty], BookieId(Uuid::from_u128(5))));
    assert!(other.contains("not to bookie"), "{other}");
    assert_eq!(rejoin(&[&a, &empty], bookie).unwrap().usable.len(), 2);
    assert_eq!(journals(&[&a, &empty])[0], two[0]);

    let all_lost = MemoryDisk::new();
    assert_eq!(rejoin(&[&all_lost], bookie).unwrap().bookie.id, bookie);
}

#[test]
fn unreadable_directory_is_unavailable_and_nothing_is_formatted() {
    let [a, b, empty] = [(); 3].map(|()| MemoryDisk::new());
    journals(&[&a, &b]);
    a.lose_power_at(0);
    let claimed = claim_all(&[&a, &b]).unwrap();
    assert_eq!(claimed.usable.len(), 1);
    assert_eq!(claimed.unavailable.len(), 1, "the directory explains its missing journal");
    // The unreadable directory may belong to a bookie whose other directory is the empty one.
    let error = error(claim_all(&[&a, &empty]));
    assert!(error.contains("d0") && error.contains("d1"), "{error}");
    assert!(empty.list().unwrap().is_empty());
}

#[test]
fn directories_that_do_not_belong_together_are_refused() {
    let [a, b] = [(); 2].map(|()| MemoryDisk::new());
    journals(&[&a]);
    journals(&[&b]);
    let other_bookie = error(claim_all(&[&a, &b]));
    assert!(other_bookie.contains("belongs to bookie"), "{other_bookie}");
    let copied = error(claim_all(&[&a, &a.copy()]));
    assert!(copied.contains("is a copy"), "{copied}");
    let checked = check(given(&[&a]), None).unwrap();
    let other_cluster = error(claim(checked, Uuid::from_u128(2), "b1"));
    assert!(other_cluster.contains("cluster"), "{other_cluster}");
    let checked = check(given(&[&a]), None).unwrap();
    assert_eq!(checked.renamed("b1"), None);
    assert!(checked.renamed("b2").is_some());
    let other_name = checked.other_name("b2").to_string();
    assert!(other_name.contains("'b2'") && other_name.contains("accept"), "{other_name}");
    assert!(error(claim_all(&[])).contains("none was specified"));
}

#[test]
fn directory_that_is_given_twice_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let twice = [dir.path().to_owned(), dir.path().join(".")];
    let error = open(&Disks::Os, &twice).err().expect("the directory is refused").to_string();
    assert!(error.contains("twice"), "{error}");
}

#[test]
fn directory_whose_file_is_locked_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let paths = [dir.path().to_owned()];
    drop(open(&Disks::Os, &paths).unwrap());
    // As on another machine, where the directory itself is not locked.
    let file = fs::File::options().write(true).open(dir.path().join(LOCK_FILE)).unwrap();
    file.lock().unwrap();
    let error = open(&Disks::Os, &paths).err().expect("the directory is refused").to_string();
    assert!(error.contains("in use"), "{error}");
    drop(file);
    assert_eq!(open(&Disks::Os, &paths).unwrap().opened.len(), 1);
}

/// Loses power at each write that formatting makes, in either directory.
#[test]
fn bookie_starts_after_a_crash_while_directories_are_formatted() {
    let mut crashes = 0;
    for formatted in 0..=2 {
        for failing in 0..3 {
            for write in 1.. {
                let [a, b, c] = [(); 3].map(|()| MemoryDisk::new());
                let all = [&a, &b, &c];
                let before = if formatted > 0 { journals(&all[..formatted]) } else { Vec::new() };
                all[failing].lose_power_at(write);
                if claim_all(&all).is_ok_and(|claimed| claimed.unavailable.is_empty()) {
                    break;
                }
                crashes += 1;
                let unsynced = match write % 3 {
                    0 => Unsynced::Lost,
                    1 => Unsynced::Prefix { bytes: 100 },
                    _ => Unsynced::Sectors { seed: write },
                };
                all.iter().for_each(|disk| disk.crash(unsynced));
                let after = journals(&all);
                assert_eq!(after[..formatted], before, "{formatted} {failing} {write}");
                assert_eq!(journals(&all), after);
                // The copies of the identity files are up to date by now.
                all.iter().for_each(|disk| disk.flip_bit(identity::FILE, 50, 1));
                assert_eq!(journals(&all), after);
            }
        }
    }
    assert!(crashes > 20, "{crashes}");
}
