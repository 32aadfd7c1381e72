//! An archive: its marker, and the reads and writes of single objects.
//!
//! An *object* is a file with consecutive records of a log. The *marker* is the file with the archive's id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{env, fmt};

use bytes::Bytes;
use inkfast::Error;
use inkfast::internal::LogIdentity;
use tokio::task::spawn_blocking;
use uuid::Uuid;

use crate::bucket::{Bucket, open_bucket};
use crate::names::{MARKER, ObjectName};
use crate::object::{self, Flaw, ObjectRecords};
use crate::requests::{OnWait, Requests};

/// The environment variable with the URL.
const URL_VARIABLE: &str = "INKFAST_ARCHIVE";
/// More bytes than this are hashed in a thread of their own, so that the client's appends do not wait.
const INLINE_BYTES_MAX: usize = 16 << 10;

/// An archive in a directory or in S3. Pass it to [`Client::with_archive`](inkfast::Client::with_archive). Clones share
/// their connections.
#[derive(Clone)]
pub struct Archive {
    pub(crate) requests: Arc<Requests>,
    /// Whether restores do without their notes of gaps.
    pub(crate) is_read_only: bool,
}

impl Archive {
    /// Opens the archive at `s3://BUCKET/PREFIX`, at `file:///PATH`, or at a path that begins with `/` or `./`. Sends
    /// no request.
    ///
    /// S3 is configured by the environment variables `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION` and,
    /// for other servers than Amazon's, `AWS_ENDPOINT_URL`.
    pub fn open(url: &str) -> Result<Self, Error> {
        let mut variables = BTreeMap::new();
        // Variables that are not Unicode are skipped; `env::vars` would panic at them.
        for (name, value) in env::vars_os() {
            if let Ok(name) = name.into_string()
                && let Ok(value) = value.into_string()
            {
                variables.insert(name, value);
            }
        }

        let url = url.trim();
        Ok(Self::new(open_bucket(url, &variables)?, url))
    }

    /// Opens the archive whose URL is in the environment variable `INKFAST_ARCHIVE`, unless that is unset or empty.
    pub fn from_env() -> Result<Option<Self>, Error> {
        let url = env::var_os(URL_VARIABLE).unwrap_or_default();
        if url.is_empty() {
            return Ok(None);
        }
        match Self::open(&url.to_string_lossy()) {
            Ok(archive) => Ok(Some(archive)),
            Err(error) => Err(Error::Invalid(format!("{URL_VARIABLE}: {error}"))),
        }
    }
}

#[doc(hidden)]
impl Archive {
    /// Creates the archive in a bucket. Errors name it by `url`.
    pub fn new(bucket: Arc<dyn Bucket>, url: &str) -> Self {
        Self { requests: Arc::new(Requests::new(bucket, url.into(), None)), is_read_only: false }
    }

    /// Returns the archive for a command. That waits for ten minutes of retryable errors, once the archive was found.
    #[must_use]
    pub fn patient(&self, on_wait: OnWait) -> Self {
        let Requests { bucket, url, .. } = &*self.requests;
        let requests = Requests::new(Arc::clone(bucket), Arc::clone(url), Some(on_wait));
        Self { requests: Arc::new(requests), ..*self }
    }

    /// Returns the archive for restores that cannot write to it. A later restore may then use their positions again.
    #[must_use]
    pub fn read_only(self) -> Self {
        Self { is_read_only: true, ..self }
    }

    /// Returns how many objects and folders were listed so far.
    pub fn listed(&self) -> usize {
        self.requests.listed.load(Ordering::Relaxed)
    }

    /// Writes the marker unless it exists. Returns the archive's id, and whether it is new.
    pub async fn init(&self) -> Result<(Uuid, bool), Error> {
        if let Some(id) = self.marker().await? {
            return Ok((id, false));
        }
        self.requests.create().await?;
        self.requests.put(MARKER, object::encode_marker(Uuid::new_v4())).await?;
        Ok((self.id().await?, true))
    }

    /// Makes every program of this release give its new objects the group permissions of the archive's directory.
    pub async fn inherit_group(&self) -> Result<(), Error> {
        self.requests.inherit_group().await
    }

    /// Reads the id from the marker.
    pub async fn id(&self) -> Result<Uuid, Error> {
        self.marker().await?.ok_or_else(|| {
            Error::ArchiveUnavailable(format!(
                "there is no archive at {self}: check the URL, and that a directory is mounted; `inkfast archive \
                 init` creates a new archive"
            ))
        })
    }

    /// Reads and verifies an object. The outer error means that the request has failed. The inner error means that only
    /// this object is unusable: it is corrupt, too new or gone. In the last case, that error is retryable.
    pub async fn fetch(
        &self,
        log: LogIdentity,
        name: ObjectName,
    ) -> Result<Result<ObjectRecords, Error>, Error> {
        let path = name.path(&log);
        let Some(bytes) = self.requests.get(&path).await? else {
            let why =
                format!("the object {path} has disappeared from the archive {self}; try again");
            return Ok(Err(Error::ArchiveUnavailable(why)));
        };

        let decoded =
            compute(bytes.len(), move || ObjectRecords::decode(&log, &name, bytes)).await?;
        Ok(decoded.map_err(|why| self.unusable(&path, &why)))
    }
}

impl Archive {
    /// Stores an object. Returns once it was read back from the archive with this id.
    pub(crate) async fn store(&self, id: Uuid, path: &str, bytes: Bytes) -> Result<(), Error> {
        self.requests.put(path, bytes.clone()).await?;
        if self.requests.get(path).await? != Some(bytes) {
            let why =
                format!("the archive {self} does not return the object {path} as it was written");
            return Err(Error::ArchiveUnavailable(why));
        }
        // Check the archive's id again. If its directory was unmounted meanwhile, the object went to the wrong disk.
        if self.id().await? != id {
            let why = format!("the archive {self} was replaced by another one");
            return Err(Error::ArchiveUnavailable(why));
        }
        Ok(())
    }

    /// Returns the id in the archive's marker, or `None` if there is no marker.
    async fn marker(&self) -> Result<Option<Uuid>, Error> {
        let Some(marker) = self.requests.marker().await? else { return Ok(None) };
        let advice = "; to replace it, delete that object and run `inkfast archive init`, which keeps all records";
        match object::decode_marker(marker) {
            Ok(id) => Ok(Some(id)),
            Err(Flaw::Corrupt(why)) => Err(self.unusable(MARKER, &Flaw::Corrupt(why + advice))),
            Err(flaw @ Flaw::TooNew(_)) => Err(self.unusable(MARKER, &flaw)),
        }
    }

    pub(crate) fn unusable(&self, path: &str, why: &Flaw) -> Error {
        Error::Invalid(format!("the object {path} in the archive {self} {why}"))
    }
}

/// Runs CPU-bound work on this many bytes: inline if they are few, and on a blocking thread otherwise.
pub(crate) async fn compute<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    if bytes <= INLINE_BYTES_MAX {
        return Ok(work());
    }
    spawn_blocking(work).await.map_err(|_| Error::RuntimeEnded { begun: true })
}

impl fmt::Display for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.requests.url)
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Archive").field(&self.requests.url).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_object_does_not_count_if_its_directory_was_unmounted_during_the_pass() {
        let home = tempfile::TempDir::new().unwrap();
        let archive = Archive::open(home.path().to_str().unwrap()).unwrap();
        let (id, _) = archive.init().await.unwrap();
        let store = async || archive.store(id, "logs/object", Bytes::new()).await;
        store().await.unwrap();
        std::fs::remove_file(home.path().join(MARKER)).unwrap();
        assert!(store().await.unwrap_err().is_retryable());
        archive.init().await.unwrap();
        assert!(store().await.unwrap_err().to_string().contains("was replaced"));
    }
}
