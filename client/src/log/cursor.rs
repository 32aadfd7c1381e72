//! Cursors: the stored positions of a log's consumers.

use std::sync::Arc;

use inkfast_catalog::CatalogError;
use inkfast_metastore::Version;
use inkfast_protocol::log::VersionedLog;
use inkfast_protocol::{LedgerId, Versioned};
use inkfast_wire::sync::Mutex;

use super::Log;
use crate::Error;

/// The maximum length of a name: what remains of a key after `cursors/` and the log's id.
const NAME_BYTES_MAX: usize = inkfast_metastore::KEY_BYTES_MAX - 25;
/// How far a cursor may be beyond the start of the log's last segment: more than any segment has records.
const AHEAD_MAX: u64 = 1 << 40;

/// A consumer's position in a log, stored in the metastore under a name. A [`Consumer`](super::Consumer) does the
/// reading too.
///
/// A cursor belongs to the client that creates it, by the name in its certificate. That client needs the permission
/// to read the log. Other clients need the permission to delete the log, because moving a cursor can delete records.
///
/// ```
/// # use inkfast::CursorVersion;
/// # use inkfast_testing::Cluster;
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = Cluster::start(3).await?;
/// # let client = cluster.client().await?;
/// let log = client.log("orders");
/// # log.take_over().await?.append("first").await?.await?;
/// let cursor = log.cursor("billing");
/// let (position, version) = cursor.get().await?;
///
/// // A cursor that was never set reads as 0, which may have been trimmed.
/// let mut next = if version == CursorVersion::UNSET { log.info().await?.first } else { position };
/// let mut records = log.read(next..);
/// while let Some(record) = records.next().await {
///     next = record?.position + 1;
/// }
/// // Fails if another instance of the consumer has moved the cursor since.
/// cursor.set(next, version).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Cursor {
    log: Log,
    name: String,
    /// The id of the only log that this handle uses; none for whichever log has the name.
    id: Option<LedgerId>,
    /// The log as this handle or a clone has last read it.
    known_log: Arc<Mutex<Option<KnownLog>>>,
}

/// What a move of the cursor needs of its log's metadata.
#[derive(Clone, Debug)]
struct KnownLog {
    id: Versioned<LedgerId>,
    last_segment_start: u64,
}

/// The version of a cursor, for compare-and-set with [`Cursor::set`]. It converts to and from a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorVersion(Option<Version>);

impl CursorVersion {
    /// The version of a cursor that does not exist. Its number is 0.
    pub const UNSET: Self = Self(None);
}

impl From<u64> for CursorVersion {
    fn from(number: u64) -> Self {
        Self((number > 0).then(|| Version::new(number)))
    }
}

impl From<CursorVersion> for u64 {
    fn from(version: CursorVersion) -> Self {
        version.0.map_or(0, Version::get)
    }
}

impl Cursor {
    pub(super) fn new(log: Log, name: &str) -> Self {
        Self { log, name: name.to_owned(), id: None, known_log: Arc::default() }
    }

    /// Returns a handle whose calls fail with [`Error::LogDeleted`] once another log has the name.
    pub(super) fn of_log(self, id: LedgerId) -> Self {
        Self { id: Some(id), ..self }
    }

    /// Undoes [`of_log`](Self::of_log).
    pub(super) fn of_any_log(self) -> Self {
        Self { id: None, ..self }
    }

    /// Returns the position, and the version to pass to [`set`](Self::set). A cursor that was never set is at
    /// position 0.
    pub async fn get(&self) -> Result<(u64, CursorVersion), Error> {
        let read = async {
            let log = self.metadata().await?.value;
            Ok(self.log.client.catalog().cursor(log.id, &self.name).await?)
        };
        match self.log.client.runtime().run(read).await? {
            Some((version, position)) => Ok((position, CursorVersion(Some(version)))),
            None => Ok((0, CursorVersion::UNSET)),
        }
    }

    /// Moves the cursor if it still has this version, and returns the new version. Fails with
    /// [`Error::CursorMoved`] if another consumer has moved it, or an earlier call that has timed out.
    ///
    /// The name of a new cursor must not be empty, or contain control characters.
    pub async fn set(&self, position: u64, version: CursorVersion) -> Result<CursorVersion, Error> {
        let change = async {
            match self.move_in_known_log(position, version).await? {
                Some(moved) => Ok(moved),
                None => self.change(Some(position), Some(version)).await,
            }
        };
        let moved = self.log.client.runtime().run(change).await?;
        Ok(CursorVersion(Some(moved)))
    }

    /// Deletes the cursor of a consumer that will not return. Afterwards it reads as position 0.
    pub async fn delete(&self) -> Result<(), Error> {
        self.log.client.runtime().run(self.change(None, None)).await.map(drop)
    }

    /// Checks the length of the cursor's name, and reads the metadata of its log. A handle that is tied to a log's id
    /// fails if another log has the name now.
    async fn metadata(&self) -> Result<VersionedLog, Error> {
        if self.name.len() > NAME_BYTES_MAX {
            let bytes = self.name.len();
            let why =
                format!("the cursor's name is too long: {bytes} bytes, limit {NAME_BYTES_MAX}");
            return Err(Error::Invalid(why));
        }
        let log = match self.id {
            Some(id) => self.log.metadata_of(id).await?,
            None => self.log.metadata().await?,
        };
        *self.known_log.lock() = Some(KnownLog {
            id: Versioned { version: log.version, value: log.value.id },
            last_segment_start: log.value.last().first,
        });
        Ok(log)
    }

    /// Moves an existing cursor with a single request, if its log is as it was last read. Returns `None` if the cursor
    /// has certainly not moved. The log's current metadata then decides.
    async fn move_in_known_log(
        &self,
        position: u64,
        expected: CursorVersion,
    ) -> Result<Option<Version>, Error> {
        let known_log = self.known_log.lock().clone();
        let (Some(log), CursorVersion(Some(version))) = (known_log, expected) else {
            return Ok(None);
        };
        let is_new = false;
        if self.check(position, is_new, log.last_segment_start).is_err() {
            return Ok(None);
        }

        let catalog = self.log.client.catalog();
        let log = (self.log.name(), &log.id);
        match catalog.move_cursor_of_unchanged_log(log, &self.name, version, position).await {
            Ok(moved) => Ok(Some(moved)),
            Err(CatalogError::Conflict { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Fails if a new cursor has an invalid name, or if the position is implausibly far beyond the end of the log.
    fn check(&self, position: u64, is_new: bool, last_segment_start: u64) -> Result<(), Error> {
        let Self { log, name, .. } = self;
        // An existing cursor stays usable, whatever its name.
        if is_new && (name.is_empty() || name.contains(char::is_control)) {
            let why =
                format!("{name:?} is not a valid cursor name: use text without control characters");
            return Err(Error::Invalid(why));
        }

        // The metadata does not have the log's end, but no segment has as many as `AHEAD_MAX` records.
        if position.saturating_sub(last_segment_start) > AHEAD_MAX {
            return Err(Error::Invalid(format!(
                "position {position} is far beyond the end of log {}",
                log.name
            )));
        }
        Ok(())
    }

    /// Moves the cursor to `position`, or deletes it if that is none. With `expected`, fails unless the cursor has that
    /// version.
    async fn change(
        &self,
        position: Option<u64>,
        expected: Option<CursorVersion>,
    ) -> Result<Version, Error> {
        let catalog = self.log.client.catalog();
        let mut log = self.metadata().await?;
        let id = log.value.id;
        // `None` claims that the cursor does not exist. Without `expected` that is a guess, which the loop corrects
        // after a conflict.
        let mut version = expected.and_then(|expected| expected.0);
        if let Some(position) = position {
            let is_new = version.is_none();
            self.check(position, is_new, log.value.last().first)?;
        }

        loop {
            match catalog
                .change_cursor((self.log.name(), &log), &self.name, version, position)
                .await
            {
                Err(CatalogError::Conflict { .. }) => {}
                changed => return Ok(changed?),
            }
            // The conflict may be due to the log, its retention policy or another cursor.
            log = self.log.metadata_of(id).await?;
            version = catalog.cursor(id, &self.name).await?.map(|(version, _)| version);
            if expected.is_some_and(|expected| expected.0 != version) {
                return Err(Error::CursorMoved(self.name.clone()));
            }
        }
    }
}
