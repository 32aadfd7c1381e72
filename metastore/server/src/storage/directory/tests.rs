use std::fs;

use tempfile::TempDir;

use super::*;

fn open(path: &Path) -> Result<Arc<dyn Disk>, Error> {
    super::open(&Disks::Os, path)
}

#[test]
fn directory_is_locked_while_it_is_open() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("made");
    let opened = open(&path).unwrap();
    assert!(matches!(open(&path), Err(Error::InUse { .. })));
    assert!(!has_member(&*opened).unwrap());
    opened.create(LOG).unwrap();
    drop(opened);
    assert!(has_member(&*open(&path).unwrap()).unwrap());
    assert!(open_empty(&Disks::Os, &path).is_err());
}

#[test]
fn directory_that_the_first_release_has_open_is_refused_and_the_other_way_round() {
    let dir = TempDir::new().unwrap();
    // On a network file system, only the lock of this file reaches another machine.
    let lock = fs::File::create(dir.path().join("metastore.lock")).unwrap();
    lock.try_lock().unwrap();
    assert!(matches!(open(dir.path()), Err(Error::InUse { .. })));
    lock.unlock().unwrap();
    let opened = open(dir.path()).unwrap();
    assert!(matches!(lock.try_lock(), Err(fs::TryLockError::WouldBlock)));
    drop(opened);
    lock.try_lock().unwrap();
}

#[test]
fn directory_of_another_program_is_refused_and_not_changed() {
    let dir = TempDir::new().unwrap();
    for (name, word) in [("notes.txt", "notes.txt"), (STATE, "log.redb")] {
        fs::write(dir.path().join(name), "foreign").unwrap();
        let refused = [open(dir.path()), open_empty(&Disks::Os, dir.path())];
        for refused in refused.map(|refused| refused.map(drop).unwrap_err()) {
            assert!(matches!(refused, Error::Directory { .. }), "{refused}");
            assert!(refused.to_string().contains(word), "{refused}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        fs::remove_file(dir.path().join(name)).unwrap();
    }
}

#[test]
fn directory_with_certificates_counts_as_empty() {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("metastore.pem"), "").unwrap();
    fs::write(dir.path().join("metastore.key"), "").unwrap();
    // A volume may show its snapshots there.
    fs::create_dir(dir.path().join(".snapshot")).unwrap();
    assert!(open_empty(&Disks::Os, dir.path()).is_ok());
}
