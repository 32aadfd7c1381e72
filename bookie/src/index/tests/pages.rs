//! Tests of the checked pages, without redb.

use inkfast_disk::BLOCK_BYTES;
use redb::StorageBackend;

use super::super::pages::RedbBackend;
use super::*;

const PAGE: u64 = BLOCK_BYTES as u64;
/// The pages whose checksums fill one block.
const GROUP: u64 = 1024;

fn new_file(disk: &MemoryDisk, pages: u64) -> RedbBackend {
    let backend = RedbBackend(Arc::new(Pages::create(disk.create(FILE).unwrap(), JOURNAL)));
    backend.set_len(pages * PAGE).unwrap();
    backend
}

fn open_file(disk: &MemoryDisk) -> RedbBackend {
    RedbBackend(Arc::new(Pages::open(disk.open(FILE).unwrap(), JOURNAL).unwrap()))
}

fn read(backend: &RedbBackend, page: u64, pages: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(pages * PAGE).unwrap()];
    backend.read(page * PAGE, &mut bytes)?;
    Ok(bytes)
}

/// Returns the contents of pages, different for each page.
fn pages(pages: std::ops::Range<u64>) -> Vec<u8> {
    pages.flat_map(|page| page.to_le_bytes().repeat(BLOCK_BYTES / 8)).collect()
}

#[test]
fn pages_are_read_as_they_were_written() {
    let disk = MemoryDisk::new();
    let backend = new_file(&disk, 3 * GROUP);
    backend.write(0, b"the first").unwrap();
    // A whole group, with the last pages before it and the first ones after it.
    backend.write((GROUP - 2) * PAGE, &pages(GROUP - 2..2 * GROUP + 3)).unwrap();
    backend.sync_data().unwrap();
    disk.sync_names().unwrap();
    disk.crash(Unsynced::Lost);

    let backend = open_file(&disk);
    assert_eq!(backend.len().unwrap(), 3 * GROUP * PAGE);
    let mut first = [0; 9];
    backend.read(0, &mut first).unwrap();
    assert_eq!(&first, b"the first");
    for (page, count) in [(GROUP - 2, 1), (GROUP - 1, 2), (GROUP, GROUP), (2 * GROUP - 1, 4)] {
        assert_eq!(read(&backend, page, count).unwrap(), pages(page..page + count));
    }
}

#[test]
fn a_page_with_a_flipped_bit_is_not_read() {
    let disk = MemoryDisk::new();
    let backend = new_file(&disk, 20);
    backend.write(5 * PAGE, &pages(5..9)).unwrap();
    backend.sync_data().unwrap();
    // A page that was never written, and a page after the end.
    assert!(read(&backend, 4, 2).unwrap_err().to_string().contains("page 4 "));
    assert!(read(&backend, 20, 1).is_err());
    // Two headers and a block of checksums precede page 0. Only pages that are read are checked.
    disk.flip_bit(FILE, (3 + 7) * BLOCK_BYTES + 99, 3);
    assert_eq!(read(&backend, 5, 2).unwrap(), pages(5..7));
    let error = read(&backend, 5, 4).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert!(error.to_string().contains("page 7 "), "{error}");
}

#[test]
fn a_page_with_the_checksum_of_another_page_is_not_read() {
    let disk = MemoryDisk::new();
    let backend = new_file(&disk, 20);
    backend.write(0, b"the first").unwrap();
    backend.write(5 * PAGE, &pages(5..6).repeat(2)).unwrap();
    backend.sync_data().unwrap();
    let file = disk.open(FILE).unwrap();
    // The checksums of the two pages.
    let mut checksums = [0; 8];
    file.read_at(2 * PAGE + 5 * 4, &mut checksums).unwrap();
    assert_ne!(checksums[..4], checksums[4..]);
    file.write_at(2 * PAGE + 5 * 4, &[&checksums[4..], &checksums[..4]].concat()).unwrap();
    assert!(read(&open_file(&disk), 5, 1).is_err());
}

#[test]
fn a_shorter_length_is_durable_at_once() {
    let disk = MemoryDisk::new();
    let backend = new_file(&disk, 20);
    backend.write(0, b"the first").unwrap();
    backend.sync_data().unwrap();
    disk.sync_names().unwrap();
    backend.set_len(9 * PAGE).unwrap();
    disk.crash(Unsynced::Lost);
    assert_eq!(open_file(&disk).len().unwrap(), 9 * PAGE);
}

/// A new version of redb that accesses its file in another way has to fail, not to lose data.
#[test]
fn only_whole_pages_are_read_and_written() {
    let backend = new_file(&MemoryDisk::new(), 20);
    backend.write(PAGE, &[0; 100]).unwrap_err();
    backend.write(100, &[0; BLOCK_BYTES]).unwrap_err();
    backend.write(0, &[0; BLOCK_BYTES]).unwrap_err();
    backend.read(PAGE + 8, &mut [0; BLOCK_BYTES]).unwrap_err();
}
