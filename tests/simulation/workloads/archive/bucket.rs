//! A bucket in memory that fails, hangs, drops an acknowledged PUT, and applies one long after it was sent.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use inkfast_archive::internal::{Bucket, BucketError, Entry};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::oracle::Oracle;

/// Only a request that hangs takes this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The objects by their paths. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Objects(Arc<Mutex<BTreeMap<String, Bytes>>>);

/// It has faults until the work is over.
pub(super) struct FaultyBucket(pub(super) Objects, pub(super) Oracle);

/// Fails a request that hangs, so that a command repeats it. The archive's own timeouts, of 60 and 300 s, are too long
/// for a simulated restore, which must finish in 300 s.
pub(super) struct TimedBucket(pub(super) FaultyBucket);

impl Objects {
    /// Returns the epoch and the position of each record of a log, by the names of the objects.
    pub(super) fn records(&self, log: u64) -> BTreeSet<(u64, u64)> {
        let (folder_end, objects) = (format!("-{log:020}/"), self.0.lock());
        let paths = objects.keys().filter(|path| path.starts_with("logs/"));
        let names = paths.filter_map(|path| Some(path.split_once(&folder_end)?.1));
        let names = names.filter(|name| !name.contains("epoch"));
        let records = names.flat_map(|name| {
            let [first, end, epoch] = [0, 21, 42].map(|at| name[at..at + 20].parse().unwrap());
            (first..end).map(move |position| (epoch, position))
        });
        records.collect()
    }

    fn insert(&self, path: String, bytes: Bytes, oracle: &Oracle) {
        let before = self.0.lock().insert(path.clone(), bytes.clone());
        if before.is_some_and(|before| before != bytes) && path != "archive" {
            oracle.violation(format!("the object {path} has changed"));
        }
    }
}

impl FaultyBucket {
    fn has_fault(&self, what: &'static str, odds: u8) -> bool {
        let has_fault = !self.1.is_over() && fastrand::u8(..odds) == 0;
        self.1.add(what, usize::from(has_fault));
        has_fault
    }

    async fn travel(&self) -> Result<(), BucketError> {
        let ms_max = if self.has_fault("slow requests to the bucket", 20) { 4000 } else { 30 };
        sleep(Duration::from_millis(fastrand::u64(..ms_max))).await;
        if self.has_fault("requests to the bucket that hang", 200) {
            pending::<()>().await;
        }
        match self.has_fault("failed requests to the bucket", 30) {
            true => Err(BucketError::Unavailable("a fault".to_owned())),
            false => Ok(()),
        }
    }
}

#[async_trait]
impl Bucket for FaultyBucket {
    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), BucketError> {
        self.travel().await?;
        let (objects, oracle, path) = (self.0.clone(), self.1.clone(), path.to_owned());
        // A late marker would replace the archive.
        if path != "archive" && self.has_fault("late PUTs", 10) {
            tokio::spawn(async move {
                sleep(Duration::from_millis(fastrand::u64(..10_000))).await;
                objects.insert(path, bytes, &oracle);
            });
            return Err(BucketError::Unavailable("timed out".to_owned()));
        }
        if !self.has_fault("dropped PUTs", 10) {
            objects.insert(path, bytes, &oracle);
        }
        self.travel().await
    }

    async fn get(&self, path: &str, _: usize) -> Result<Option<Bytes>, BucketError> {
        self.travel().await?;
        Ok(self.0.0.lock().get(path).cloned())
    }

    async fn list(
        &self,
        folder: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<Entry>, BucketError> {
        let entry = |(path, bytes): (&String, &Bytes)| {
            let rest = path.strip_prefix(folder)?.strip_prefix('/')?;
            let name = rest.split('/').next()?.to_owned();
            Some(Entry { bytes: (name == rest).then_some(bytes.len() as u64), name })
        };
        let entries = self
            .0
            .0
            .lock()
            .iter()
            .filter_map(entry)
            .map(|it| (it.key(), it))
            .collect::<BTreeMap<_, _>>();
        self.travel().await?;
        let later = entries.into_iter().filter(|(key, _)| key.as_str() > after);
        Ok(later.map(|(_, entry)| entry).take(limit.min(fastrand::usize(1..400))).collect())
    }
}

#[async_trait]
impl Bucket for TimedBucket {
    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), BucketError> {
        with_timeout(self.0.put(path, bytes)).await
    }

    async fn get(&self, path: &str, bytes_max: usize) -> Result<Option<Bytes>, BucketError> {
        with_timeout(self.0.get(path, bytes_max)).await
    }

    async fn list(
        &self,
        folder: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<Entry>, BucketError> {
        with_timeout(self.0.list(folder, after, limit)).await
    }
}

async fn with_timeout<T>(
    request: impl Future<Output = Result<T, BucketError>>,
) -> Result<T, BucketError> {
    let timed_out = |_| Err(BucketError::Unavailable("timed out".to_owned()));
    timeout(REQUEST_TIMEOUT, request).await.unwrap_or_else(timed_out)
}
