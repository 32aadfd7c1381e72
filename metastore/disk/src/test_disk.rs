//! An in-memory disk with simulated power losses and fault injection.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{BLOCK_BYTES, Disk, DiskFile, Residency, Space, read_uncached};

mod contents;
#[cfg(test)]
mod tests;

use contents::{Contents, index};

/// The capacity of a disk without a limit.
const CAPACITY_BYTES: u64 = 1 << 40;

/// The effect of a power loss on the changes since the last sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsynced {
    /// Loses all of them.
    Lost,
    /// Keeps the first `bytes` changed bytes of each file, counted from the first changed sector,
    /// and all directory changes.
    Prefix {
        /// How many bytes are kept.
        bytes: usize,
    },
    /// Keeps a random choice of sectors, each as it was after any of its unsynced writes, and a
    /// random number of the earliest directory changes.
    Sectors {
        /// The seed of the random choice.
        seed: u64,
    },
}

/// An in-memory disk for tests. Clones share the files.
///
/// It loses unsynced changes in a [`crash`](Self::crash), and can inject the faults of a real
/// disk: a failed or hanging fsync, a flipped bit, an unreadable file, a full disk.
#[derive(Clone, Default)]
pub struct MemoryDisk(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Notified when syncs hang no longer.
    syncs_resumed: Condvar,
}

#[derive(Clone, Default)]
struct State {
    /// The contents by file number. A removed file stays, because it may still be open.
    files: BTreeMap<u64, Contents>,
    names: Names,
    /// The names that a power loss can bring back: first the synced names, then the names after each
    /// unsynced change but the last.
    earlier_names: Vec<Names>,
    capacity_bytes: Option<usize>,
    sync_fails: bool,
    names_sync_fails: bool,
    rename_fails: bool,
    /// The error of all calls that use names.
    names_errno: Option<i32>,
    /// The outcome of reads that must not wait; `None` if the disk has no such reads.
    residency: Option<Residency>,
    /// How many changes are left until the power is lost; `None` if it stays on.
    power: Option<u64>,
    data_syncs: u64,
    reads: u64,
}

type Names = BTreeMap<String, u64>;

/// A guard that blocks the syncs of one file of a [`MemoryDisk`] until it is dropped.
pub struct HangingSyncs {
    disk: MemoryDisk,
    /// The number of the file.
    id: u64,
}

impl Drop for HangingSyncs {
    fn drop(&mut self) {
        self.disk.state().contents(self.id).syncs_hang = false;
        self.disk.0.syncs_resumed.notify_all();
    }
}

impl MemoryDisk {
    /// Creates an empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power loss and a reboot. `unsynced` selects the unsynced changes that survive. Clears
    /// all injected faults.
    ///
    /// Files that were opened earlier must no longer be used.
    pub fn crash(&self, unsynced: Unsynced) {
        self.state().crash(unsynced);
    }

    /// Returns another disk with the files that a [`crash`](Self::crash) would leave now, without
    /// changing this one.
    pub fn copy_after_crash(&self, unsynced: Unsynced) -> Self {
        Self::with(self.state().clone()).take_after_crash(unsynced)
    }

    /// Does the same without copying: the files of this disk are empty afterwards.
    pub fn take_after_crash(&self, unsynced: Unsynced) -> Self {
        let mut old = self.state();
        let files = old.files.iter_mut().map(|(id, file)| (*id, std::mem::take(file))).collect();
        let mut state = State { files, ..old.clone() };
        state.crash(unsynced);
        state.drop_removed_files();
        Self::with(state)
    }

    /// Returns another disk with the same files, all of them durable.
    pub fn copy(&self) -> Self {
        let state = self.state();
        let files = state.files.iter().map(|(id, file)| (*id, file.copy())).collect();
        Self::with(State { files, names: state.names.clone(), ..State::default() })
    }

    /// Loses power during the nth change or sync, counted from 1. That call fails and may or may
    /// not take effect, and all later calls fail, until [`crash`](Self::crash). With 0, all calls
    /// fail from now on.
    pub fn lose_power_at(&self, change: u64) {
        self.state().power = Some(change);
    }

    /// Restores power as if only the process had crashed: unsynced changes are kept, and are
    /// still unsynced.
    pub fn restore_power(&self) {
        self.state().power = None;
    }

    /// Fails the next sync of a file. Its unsynced bytes stay readable, and are lost in the next
    /// crash even if a later sync succeeds.
    pub fn fail_next_sync(&self) {
        self.state().sync_fails = true;
    }

    /// Undoes [`fail_next_sync`](Self::fail_next_sync), if no sync has failed yet.
    pub fn cancel_sync_failure(&self) {
        self.state().sync_fails = false;
    }

    /// Starts or stops failing all syncs of a file. A crash may keep its unsynced bytes or not.
    /// Panics if there is no such file.
    pub fn fail_syncs(&self, name: &str, fail: bool) {
        self.state().named(name).syncs_fail = fail;
    }

    /// Blocks all syncs of a file until the returned guard is dropped. Panics if there is no
    /// such file.
    pub fn hang_syncs(&self, name: &str) -> HangingSyncs {
        let mut state = self.state();
        state.named(name).syncs_hang = true;
        HangingSyncs { disk: self.clone(), id: state.names[name] }
    }

    /// Fails the next directory sync.
    pub fn fail_next_names_sync(&self) {
        self.state().names_sync_fails = true;
    }

    /// Fails the next rename, as a full file system does if the directory must grow for the new name.
    pub fn fail_next_rename(&self) {
        self.state().rename_fails = true;
    }

    /// Fails all calls that open, list or rename files with this error, until it is `None`.
    pub fn fail_names(&self, errno: Option<i32>) {
        self.state().names_errno = errno;
    }

    /// Limits the total length of all files; `None` removes the limit.
    pub fn set_capacity_bytes(&self, capacity_bytes: Option<usize>) {
        self.state().capacity_bytes = capacity_bytes;
    }

    /// Flips a bit of a file, to simulate bit rot. Panics if there is no such byte.
    pub fn flip_bit(&self, name: &str, offset: usize, bit: u8) {
        self.state().named(name).flip_bit(offset, bit);
    }

    /// Returns wrong bytes for this range of a file until some of the range is
    /// [evicted from the cache](DiskFile::forget). Panics if there is no such file.
    pub fn corrupt_cache(&self, name: &str, bytes: Range<usize>) {
        self.state().named(name).stale = Some(bytes);
    }

    /// Sets what [`DiskFile::try_read_at`] finds from now on.
    pub fn set_residency(&self, residency: Residency) {
        self.state().residency = Some(residency);
    }

    /// Starts or stops failing all reads of a file. Panics if there is no such file.
    pub fn fail_reads(&self, name: &str, fail: bool) {
        self.state().named(name).reads_fail = fail;
    }

    /// Returns the number of file syncs so far.
    pub fn data_syncs(&self) -> u64 {
        self.state().data_syncs
    }

    /// Returns the number of file reads so far.
    pub fn reads(&self) -> u64 {
        self.state().reads
    }

    fn with(state: State) -> Self {
        Self(Arc::new(Shared { state: Mutex::new(state), syncs_resumed: Condvar::new() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    /// Returns the state once the syncs of a file do not hang.
    fn state_to_sync(&self, id: u64) -> MutexGuard<'_, State> {
        let hangs = |state: &mut State| state.contents(id).syncs_hang;
        let mut state = self.state();
        self.0.syncs_resumed.wait_while(&mut state, hangs);
        state
    }

    fn file(&self, id: u64) -> Arc<dyn DiskFile> {
        Arc::new(MemoryFile { disk: self.clone(), id })
    }
}

impl Disk for MemoryDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let id = self.state().find(name)?;
        Ok(self.file(id))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state();
        state.check_names()?;
        if state.find(name).is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let id = state.files.last_key_value().map_or(0, |(id, _)| id + 1);
        state.files.insert(id, Contents::default());
        state.change_names(|names| names.insert(name.to_owned(), id))?;
        drop(state);
        Ok(self.file(id))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let state = self.state();
        state.check_names()?;
        Ok(state.names.keys().cloned().collect())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.find(name)?;
        state.change_names(|names| names.remove(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        let id = state.find(from)?;
        if std::mem::take(&mut state.rename_fails) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        state.change_names(|names| {
            names.remove(from);
            names.insert(to.to_owned(), id)
        })
    }

    fn file_id(&self, name: &str) -> io::Result<u64> {
        self.state().find(name)
    }

    fn sync_names(&self) -> io::Result<()> {
        let mut state = self.state();
        state.use_power()?;
        if std::mem::take(&mut state.names_sync_fails) {
            return Err(io::Error::other("the disk failed to sync"));
        }
        state.earlier_names.clear();
        Ok(())
    }

    fn space(&self) -> io::Result<Space> {
        let state = self.state();
        state.check_power()?;
        let capacity_bytes = state.capacity_bytes.map_or(CAPACITY_BYTES, |bytes| bytes as u64);
        let free_bytes = capacity_bytes.saturating_sub(state.used_bytes() as u64);
        // The address is unique as long as this disk exists.
        let device = Arc::as_ptr(&self.0).addr() as u64;
        Ok(Space { device, capacity_bytes, free_bytes })
    }
}

struct MemoryFile {
    disk: MemoryDisk,
    id: u64,
}

impl DiskFile for MemoryFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        state.check_power()?;
        state.reads += 1;
        state.contents(self.id).read(index(offset), buffer)
    }

    fn try_read_at(&self, offset: u64, buffer: &mut [u8]) -> Residency {
        let residency = self.disk.state().residency.unwrap_or(Residency::Unknown);
        if residency == Residency::Read && self.read_at(offset, buffer).is_err() {
            return Residency::Unknown;
        }
        residency
    }

    fn read_blocks(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        check_aligned(offset, buffer);
        read_uncached(self, offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        let start = index(offset);
        let fits = state.len_max(self.id).saturating_sub(start).min(bytes.len());
        state.check_power()?;
        state.contents(self.id).write(start, &bytes[..fits]);
        state.use_power()?;
        if fits < bytes.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn write_blocks(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        check_aligned(offset, bytes);
        self.write_at(offset, bytes)?;
        self.sync_data()
    }

    fn reserve(&self, offset: u64, bytes: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.check_power()?;
        let end = index(offset + bytes);
        if end > state.len_max(self.id) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let contents = state.contents(self.id);
        contents.reserved_len = contents.reserved_len.max(end);
        Ok(())
    }

    fn forget(&self, offset: u64, bytes: u64) {
        let range = index(offset)..index(offset + bytes);
        self.disk.state().contents(self.id).forget(&range);
    }

    fn len_bytes(&self) -> io::Result<u64> {
        let mut state = self.disk.state();
        state.check_power()?;
        Ok(state.contents(self.id).len() as u64)
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.check_power()?;
        state.contents(self.id).set_len(index(len_bytes));
        state.use_power()
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.state_to_sync(self.id);
        state.use_power()?;
        state.data_syncs += 1;
        let fails_once = std::mem::take(&mut state.sync_fails);
        let contents = state.contents(self.id);
        if fails_once {
            contents.lose_unsynced();
        }
        if fails_once || contents.syncs_fail {
            return Err(io::Error::other("the disk failed to sync"));
        }
        contents.sync();
        Ok(())
    }
}

impl State {
    fn crash(&mut self, unsynced: Unsynced) {
        let seed = if let Unsynced::Sectors { seed } = unsynced { seed } else { 0 };
        let mut random = fastrand::Rng::with_seed(seed);
        for file in self.files.values_mut() {
            file.crash(unsynced, &mut random);
        }
        let changes = self.earlier_names.len();
        let lost = match unsynced {
            Unsynced::Lost => changes,
            Unsynced::Prefix { .. } => 0,
            Unsynced::Sectors { .. } => random.usize(0..=changes),
        };
        if lost > 0 {
            self.names = self.earlier_names.swap_remove(changes - lost);
        }
        self.earlier_names.clear();
        self.sync_fails = false;
        self.names_sync_fails = false;
        self.rename_fails = false;
        self.names_errno = None;
        self.power = None;
    }

    /// Drops the contents without a name. No file of a new disk is open.
    fn drop_removed_files(&mut self) {
        let named: BTreeSet<u64> = self.names.values().copied().collect();
        self.files.retain(|id, _| named.contains(id));
    }

    fn find(&self, name: &str) -> io::Result<u64> {
        self.check_names()?;
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Returns the contents of a file for a fault that a test orders. Panics if there is none.
    fn named(&mut self, name: &str) -> &mut Contents {
        let id = self.names[name];
        self.contents(id)
    }

    fn contents(&mut self, id: u64) -> &mut Contents {
        self.files.get_mut(&id).expect("an open file has contents")
    }

    /// Returns the bytes of all files that have a name: a removed file that is still open does not
    /// count.
    fn used_bytes(&self) -> usize {
        self.names.values().map(|id| self.files[id].used_bytes()).sum()
    }

    /// Returns how long a file can get before the disk is full.
    fn len_max(&mut self, id: u64) -> usize {
        let used = self.used_bytes();
        let own = self.contents(id).used_bytes();
        let others = used.saturating_sub(own);
        self.capacity_bytes.map_or(usize::MAX, |capacity| own.max(capacity.saturating_sub(others)))
    }

    fn change_names<T>(&mut self, change: impl FnOnce(&mut Names) -> T) -> io::Result<()> {
        self.earlier_names.push(self.names.clone());
        change(&mut self.names);
        self.use_power()
    }

    fn check_names(&self) -> io::Result<()> {
        self.check_power()?;
        self.names_errno.map_or(Ok(()), |errno| Err(io::Error::from_raw_os_error(errno)))
    }

    fn check_power(&self) -> io::Result<()> {
        if self.power == Some(0) { Err(io::Error::other("the disk has no power")) } else { Ok(()) }
    }

    /// Counts a change, and fails if the power is lost during it.
    fn use_power(&mut self) -> io::Result<()> {
        if let Some(changes) = &mut self.power {
            *changes = changes.saturating_sub(1);
        }
        self.check_power()
    }
}

fn check_aligned(offset: u64, bytes: &[u8]) {
    let address = bytes.as_ptr().addr();
    let remainders = [index(offset), bytes.len(), address].map(|it| it % BLOCK_BYTES);
    assert_eq!(remainders, [0; 3], "direct I/O needs an aligned offset, length and address");
}
