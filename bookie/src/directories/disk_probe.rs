//! Tests whether a data directory accepts writes. Without a write, an idle bookie would not notice that its
//! disk hangs.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, Shared};
use inkfast_disk::{Disk, Executor, is_shortage};
use inkfast_protocol::messages::DISK_PROBE_TIMEOUT;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::identity;

/// How long an outcome is reused. Any client may ask for a probe.
const REUSE_TIME: Duration = Duration::from_secs(1);

/// The test writes to one directory. At most one is in flight, so a disk that hangs blocks one thread.
pub(super) struct DiskProbe {
    disk: Arc<dyn Disk>,
    executor: Executor,
    /// Identifies the directory's identity file as it was when the store was opened.
    identity_file: Option<u64>,
    last: Mutex<Option<TestWrite>>,
}

#[derive(Clone)]
struct TestWrite {
    began: Instant,
    outcome: Shared<BoxFuture<'static, Result<(), String>>>,
}

impl DiskProbe {
    pub(super) async fn new(disk: Arc<dyn Disk>, executor: Executor) -> Self {
        let own = Arc::clone(&disk);
        let identity_file = executor.run(move || own.file_id(identity::FILE)).await.ok();
        Self { disk, executor, identity_file, last: Mutex::default() }
    }

    /// Writes and syncs a byte. The error completes the sentence "the data directory ...". A full disk is no error.
    pub(super) async fn run(&self) -> Result<(), String> {
        let TestWrite { began, outcome } = self.current();
        timeout_at(began + DISK_PROBE_TIMEOUT, outcome).await.unwrap_or_else(|_| {
            let seconds = began.elapsed().as_secs();
            Err(format!("has not completed a write for {seconds} s: check its disk and mount"))
        })
    }

    /// Returns whether the last test write has failed or is overdue.
    pub(super) fn has_failed(&self) -> bool {
        let last = self.last.lock();
        let Some(write) = last.as_ref() else { return false };
        match write.outcome.clone().now_or_never() {
            Some(outcome) => outcome.is_err(),
            None => write.began.elapsed() >= DISK_PROBE_TIMEOUT,
        }
    }

    /// Returns whether the directory was removed or replaced since the store was opened.
    pub(super) async fn is_removed(&self) -> io::Result<bool> {
        let disk = Arc::clone(&self.disk);
        let expected = self.identity_file;
        self.executor.run(move || is_removed(&*disk, expected)).await
    }

    /// Returns the last test write if it is recent or still running, and otherwise starts a new one.
    fn current(&self) -> TestWrite {
        let mut last = self.last.lock();
        if let Some(write) = last.as_ref() {
            let is_recent = write.began.elapsed() < REUSE_TIME;
            let is_running = || write.outcome.clone().now_or_never().is_none();
            if is_recent || is_running() {
                return write.clone();
            }
        }

        let disk = Arc::clone(&self.disk);
        let identity_file = self.identity_file;
        let write = self.executor.run(move || match test_write(&*disk, identity_file) {
            Err(error) if !is_shortage(&error) => {
                Err(format!("has failed a test write ({error}): check its disk and mount"))
            }
            // A shortage, such as a full disk, does not mean that the disk is faulty.
            _ => Ok(()),
        });
        let current = TestWrite { began: Instant::now(), outcome: write.boxed().shared() };
        *last = Some(current.clone());
        current
    }
}

fn test_write(disk: &dyn Disk, identity_file: Option<u64>) -> io::Result<()> {
    if is_removed(disk, identity_file)? {
        return Err(io::Error::other("it was removed or replaced"));
    }
    inkfast_disk::test_write(disk)
}

fn is_removed(disk: &dyn Disk, identity_file: Option<u64>) -> io::Result<bool> {
    match disk.file_id(identity::FILE) {
        Ok(id) => Ok(identity_file.is_some_and(|expected| expected != id)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(identity_file.is_some()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use inkfast_disk::{MemoryDisk, PROBE_FILE};
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_that_hangs_is_a_fault_until_it_ends() {
        let disk = MemoryDisk::new();
        let probe = DiskProbe::new(Arc::new(disk.clone()), Executor::Threads).await;
        assert_eq!(probe.run().await, Ok(()));
        let hanging = disk.hang_syncs(PROBE_FILE);
        advance(REUSE_TIME).await;
        assert_eq!(probe.run().now_or_never(), None);
        assert!(!probe.has_failed(), "the write is not overdue yet");
        advance(DISK_PROBE_TIMEOUT * 2).await;
        assert!(probe.run().await.unwrap_err().contains("has not completed a write for 10 s"));
        assert!(probe.has_failed());

        drop(hanging);
        probe.current().outcome.await.unwrap();
        assert_eq!(probe.run().await, Ok(()));
        assert!(!probe.has_failed());
    }
}
