//! An archive: its marker, its logs and their objects. Every request to the bucket is made here, with a deadline.

use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt};

use bytes::Bytes;
use futures::future::try_join;
use inkfast::Error;
use inkfast::internal::LogIdentity;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use uuid::Uuid;

use crate::bucket::{Bucket, BucketError, Entry, open_bucket};
use crate::index::Index;
use crate::names::{self, LOGS, MARKER, ObjectName};
use crate::object::{self, OBJECT_BYTES_MAX, ObjectRecords};

/// The environment variable with the URL.
const URL_VARIABLE: &str = "INKFAST_ARCHIVE";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// A listing takes a request for each 1,000 objects.
const LIST_TIMEOUT: Duration = Duration::from_secs(300);
/// More bytes than this are hashed in a thread of their own, so that the client's appends do not wait.
const INLINE_BYTES_MAX: usize = 16 << 10;

/// An archive in a directory or in S3. Pass it to [`Client::with_archive`](inkfast::Client::with_archive). Clones share
/// their connections.
#[derive(Clone)]
pub struct Archive {
    bucket: Arc<dyn Bucket>,
    url: Arc<str>,
}

impl Archive {
    /// Opens the archive at `s3://BUCKET/PREFIX`, at `file:///PATH`, or at a path that begins with `/` or `./`. Sends
    /// no request.
    ///
    /// S3 is configured by the environment variables `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION` and,
    /// for other servers than Amazon's, `AWS_ENDPOINT_URL`.
    pub fn open(url: &str) -> Result<Self, Error> {
        let variables =
            env::vars_os().filter_map(|it| it.0.into_string().ok().zip(it.1.into_string().ok()));
        let url = url.trim();
        Ok(Self::new(open_bucket(url, &variables.collect())?, url))
    }

    /// Opens the archive whose URL is in the environment variable `INKFAST_ARCHIVE`, unless that is unset or empty.
    pub fn from_env() -> Result<Option<Self>, Error> {
        let url = env::var_os(URL_VARIABLE).filter(|url| !url.is_empty());
        let named = |error| Error::Invalid(format!("{URL_VARIABLE}: {error}"));
        url.map(|url| Self::open(&url.to_string_lossy()).map_err(named)).transpose()
    }
}

#[doc(hidden)]
impl Archive {
    /// Creates the archive in a bucket. Errors name it by `url`.
    pub fn new(bucket: Arc<dyn Bucket>, url: &str) -> Self {
        Self { bucket, url: url.into() }
    }

    /// Writes the marker unless it exists. Returns the archive's id, and whether it is new.
    pub async fn init(&self) -> Result<(Uuid, bool), Error> {
        if let Some(id) = self.marker().await? {
            return Ok((id, false));
        }
        self.request("create it", REQUEST_TIMEOUT, self.bucket.create()).await?;
        self.put(MARKER, object::encode_marker(Uuid::new_v4())).await?;
        Ok((self.id().await?, true))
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

    /// Returns the logs that have had a name, or all logs. They are sorted.
    pub async fn logs(&self, name: Option<&str>) -> Result<Vec<LogIdentity>, Error> {
        self.id().await?;
        let folders = match name {
            Some(name) => vec![names::escape(name)],
            None => self.folders(LOGS).await?,
        };
        let mut logs = Vec::new();
        for escaped in folders {
            let ids = self.folders(&format!("{LOGS}/{escaped}")).await?;
            let name = match name.map(str::to_owned).or_else(|| names::unescape(&escaped)) {
                None if names::is_cut(&escaped) => self.whole_name(&escaped, &ids).await?,
                name => name,
            };
            let Some(name) = name else { continue };
            let ids = ids.iter().filter_map(|id| names::parse_folder_id(id));
            logs.extend(ids.map(|(cluster, id)| LogIdentity { name: name.clone(), cluster, id }));
        }
        logs.sort();
        Ok(logs)
    }

    /// Lists the objects of a log.
    pub async fn index(&self, log: LogIdentity) -> Result<Index, Error> {
        // The marker has the shorter deadline, so it shows an archive that hangs.
        let (_, entries) = try_join(self.id(), self.list(&names::folder(&log))).await?;
        // A directory that is not mounted would seem to have no objects.
        self.id().await?;
        let objects = entries.iter().filter_map(|it| ObjectName::parse(&it.name).zip(it.bytes));
        let (objects, sizes): (_, Vec<_>) = objects.unzip();
        Ok(Index::new(log, objects, sizes.into_iter().fold(0, u64::saturating_add)))
    }

    /// Reads an object. The inner error says why it is unusable.
    pub async fn fetch(
        &self,
        log: LogIdentity,
        name: ObjectName,
    ) -> Result<Result<ObjectRecords, Error>, Error> {
        let path = name.path(&log);
        let bytes = self.get(&path).await?.ok_or_else(|| self.missing(&path))?;
        let decoded =
            compute(bytes.len(), move || ObjectRecords::decode(&log, &name, bytes)).await?;
        Ok(decoded.map_err(|why| self.unusable(&path, &why)))
    }
}

impl Archive {
    /// Stores an object. Returns once it was read back from the archive with this id.
    pub(crate) async fn store(&self, id: Uuid, path: &str, bytes: Bytes) -> Result<(), Error> {
        self.put(path, bytes.clone()).await?;
        if self.get(path).await? != Some(bytes) {
            let why =
                format!("the archive {self} does not return the object {path} as it was written");
            return Err(Error::ArchiveUnavailable(why));
        }
        // If a directory was unmounted meanwhile, the object is on the wrong disk.
        if self.id().await? != id {
            return Err(Error::ArchiveUnavailable(format!(
                "the archive {self} was replaced by another one"
            )));
        }
        Ok(())
    }

    async fn marker(&self) -> Result<Option<Uuid>, Error> {
        let marker = self.get(MARKER).await?.map(object::decode_marker);
        let advice = "; to replace it, delete that object and run `inkfast archive init`, which keeps all records";
        let advised = |why: String| if why.starts_with("is corrupt") { why + advice } else { why };
        marker.transpose().map_err(|why| self.unusable(MARKER, &advised(why)))
    }

    /// Returns the name of a log from one of its objects. Returns none if it has no object.
    async fn whole_name(&self, escaped: &str, ids: &[String]) -> Result<Option<String>, Error> {
        let mut corrupt = None;
        for folder in ids.iter().map(|id| format!("{LOGS}/{escaped}/{id}")) {
            for object in
                self.list(&folder).await?.iter().filter_map(|it| ObjectName::parse(&it.name))
            {
                let path = format!("{folder}/{object}");
                match self.get(&path).await?.and_then(object::log_name) {
                    Some(name) if names::escape(&name) == escaped => return Ok(Some(name)),
                    _ => {
                        corrupt =
                            Some(self.unusable(&path, "is corrupt: it lacks the name of its log"))
                    }
                }
            }
        }
        corrupt.map_or(Ok(None), Err)
    }

    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        self.request(&format!("write {path}"), REQUEST_TIMEOUT, self.bucket.put(path, bytes)).await
    }

    async fn get(&self, path: &str) -> Result<Option<Bytes>, Error> {
        let what =
            if path == MARKER { "read its marker".to_owned() } else { format!("read {path}") };
        self.request(&what, REQUEST_TIMEOUT, self.bucket.get(path, OBJECT_BYTES_MAX)).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        self.request(&format!("list {folder}"), LIST_TIMEOUT, self.bucket.list(folder)).await
    }

    async fn folders(&self, folder: &str) -> Result<Vec<String>, Error> {
        Ok(self
            .list(folder)
            .await?
            .into_iter()
            .filter(|it| it.bytes.is_none())
            .map(|it| it.name)
            .collect())
    }

    async fn request<T>(
        &self,
        what: &str,
        deadline: Duration,
        request: impl Future<Output = Result<T, BucketError>>,
    ) -> Result<T, Error> {
        let timed_out = |_| Err(BucketError::Unavailable(format!("timed out after {deadline:?}")));
        let text = |why| format!("the archive {self}: cannot {what}: {why}");
        timeout(deadline, request).await.unwrap_or_else(timed_out).map_err(|error| match error {
            BucketError::Unavailable(why) => Error::ArchiveUnavailable(text(why)),
            BucketError::Refused(why) => Error::Invalid(text(why)),
        })
    }

    fn missing(&self, path: &str) -> Error {
        Error::ArchiveUnavailable(format!(
            "the object {path} has disappeared from the archive {self}; try again"
        ))
    }

    fn unusable(&self, path: &str, why: &str) -> Error {
        Error::Invalid(format!("the object {path} in the archive {self} {why}"))
    }
}

/// Runs a function that takes time for each of these bytes.
pub(crate) async fn compute<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    match bytes {
        ..=INLINE_BYTES_MAX => Ok(work()),
        _ => spawn_blocking(work).await.map_err(|_| Error::RuntimeEnded { begun: true }),
    }
}

impl fmt::Display for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Archive").field(&self.url).finish()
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
