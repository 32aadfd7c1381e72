//! The archive: a continuous backup of Inkfast's logs, in a directory or in S3.
//!
//! A client that has the [`Archive`] also reads the records that retention has removed from the bookies:
//!
//! ```no_run
//! use inkfast::Client;
//! use inkfast_archive::Archive;
//!
//! # async fn read() -> Result<(), inkfast::Error> {
//! let client = Client::from_env().await?.with_archive(Archive::open("s3://bucket/prod")?);
//! let mut records = client.log("orders").read(0..);
//! while let Some(record) = records.next().await {
//!     println!("{:?}", record?.bytes);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # How it works
//! The archiver (`archiver`) is an ordinary client that may only read. It packs confirmed records into immutable objects
//! (`object`, `names`), stores them in a `bucket`, reads them back, and only then moves its cursor. A retention
//! policy can wait for that cursor. The `listing` of a log's folder gives its `index`, which the `reader` follows.
//! `restore` creates a log from it, `replace` takes an existing log back, and `restore_all` restores all logs of a lost
//! cluster. A restored log is linked to its origin,
//! and `lineage` follows these links. The archiver also notes `trims`, from which a restore decides where a log begins,
//! and `gaps`, from which it decides where the next writer begins.
//!
//! # Format
//! ```text
//! archive                                                            the marker, with a format version and the id
//! logs/<name>/<cluster id>-<log id>/<first>-<end>-<epoch>-<BLAKE3>   consecutive records of one epoch
//! logs/<name>/<cluster id>-<log id>/0-epoch-<epoch>-<first>          empty: a second history begins here
//! trims/<name>/<cluster id>-<log id>/<first>-<end>                   empty: this trim needs the records before <end>
//! trims/<name>/gaps/<position>                                       empty: gaps have moved a writer this far
//! ```
//!
//! An object ends after 4 MiB of records, and is compressed with LZ4. Every later release reads it. `archive.proto`
//! declares its contents, and `names` has the encoding of `<name>`. The hashes detect corruption, but not forgery by
//! someone who may write the bucket. In a directory, only the archiver's user and group can read the files.
//!
//! An S3 server needs only PUT, GET and `ListObjectsV2`, and is slow without `start-after`. A listing must be sorted,
//! show every acknowledged PUT, and set `IsTruncated` if it is incomplete. One with an unsorted page is read in full.
//!
//! # Costs and limits
//! - Each pass writes an object for each log with new records: 105,000 a year at `--every 5m`. Objects are never
//!   merged.
//! - A pass also writes an empty object for each log whose first position has changed. The first pass of a process
//!   takes one listing for each log to find that out. The same holds for a log with a new gap.
//! - A read finds its position in a few pages of the listing, and fetches a whole object even for one record.
//! - `list`, `check`, `restore` and reads by time or of a chosen history list all objects of a log, with a request for
//!   each 1,000. A directory is read in full for each page. `check` also fetches every object.
//! - Times are those of the writers' clocks. A search by time assumes that they never go back.
//! - A request fails after a minute, or after five for a listing. For S3, only the time counts in which no byte moves,
//!   and an upload gets up to 128 s more.
//! - A log whose bookies do not respond for 2 s counts as failed, and delays no other log.
//!
//! # Errors of a read
//! | The reader finds | Error |
//! |---|---|
//! | no archived record at or before the position | `Trimmed`, with the first position that it can read |
//! | a hole | `Lost`, with the next position that it can read |
//! | an archive that fails, hangs, or is not mounted | `ArchiveUnavailable`, which is retryable |
//! | rejected credentials, or a missing bucket | `Invalid`, with the cause |
//! | a corrupt object, and no other with the record | `Invalid`, with the cause |
//! | the end of a log that is being restored | `Restoring`, which is retryable; a tail waits |
//! | two histories | `Diverged`, with the positions and the two epochs |
//!
//! Lost entries inside a segment are read from the archive too, and stay `Lost` only if it lacks them. A gap between two
//! writers stays `Lost`, because the later writer never saw those records.
//!
//! # Restored logs
//! A restored log is a new log, which the archiver copies to a folder of its own once the restore has ended. Reads from
//! a position and later restores take earlier records from its origin, with their original epochs and timestamps. They
//! take none after the last record that the restore has copied. If the bucket refuses the origin, a read that needs its
//! records fails with `Invalid`, and so does a search by time. If it refuses the origin's listing, `restore --all` fails,
//! and a single restore warns and leaves those records out.
//!
//! Until the next writer has left its gap, a read that reaches the end fails with `Lost`, and the log's policy deletes
//! nothing. The gap ends beyond every position that the archive or the backup knows under the old or the new name.
//! Positions that neither has seen can be used again.
//!
//! # After a recovery or restore of the metastore
//! The archiver continues automatically, and may copy some records again. A log that was rebuilt without a mirror or a
//! backup may have a new id, so that its earlier records are in another folder.
//!
//! After a restore from a backup alone, a log's last segment is not archived before the next takeover, because a
//! recovery may still replace it. Until then, the log counts as failed. The archive can also have records that the
//! cluster has lost:
//! - If the cluster reuses their positions, the log has two histories. `archive read` and `archive restore` take either
//!   history of the first divergence with `--epoch`, or the later writer at each position with `--newest`. The history
//!   of an epoch ends at a hole, and where both histories would continue. Histories differ by their epochs alone, so
//!   reads mix the records of an epoch that an undetected rollback has issued twice.
//! - If the records are in a gap, only `archive read` returns them, and other readers get `Lost`. The rest of the gap
//!   counts as a hole, so `archive check` exits with 1, and a single restore ends there. Restore the later records as
//!   another log, with `--from` and `--as`.
//!
//! # Not here
//! Nothing in this crate deletes an object, and only `replace` deletes records from the cluster. It needs no lease and no conditional
//! request: two archivers at once store overlapping objects, which agree.

pub use archive::Archive;

/// What the command and the tests need besides the hidden methods of [`Archive`]. It is not a stable API.
#[doc(hidden)]
pub mod internal {
    pub use crate::archiver::{Archiver, Copied, Pass, Pattern};
    pub use crate::bucket::{Bucket, BucketError, Entry, open_bucket};
    pub use crate::contents::Contents;
    pub use crate::epochs::UsedIds;
    pub use crate::group::inherit_group;
    pub use crate::index::{Divergence, Index, is_gap};
    pub use crate::lineage::{Lineage, Source};
    pub use crate::listing::FolderSummary;
    pub use crate::names::{ObjectName, folder, folder_id};
    pub use crate::object::ObjectRecords;
    pub use crate::replace::{Bound, Preview, Replacement, Target};
    pub use crate::requests::PATIENCE;
    pub use crate::restore::{Restore, RestorePlan};
    pub use crate::restore_all::{
        DeletedLog, Namesakes, Outcome, RestoreAll, Selection, Summary, has_id,
    };
}

mod archive;
mod archiver;
mod bucket;
mod contents;
mod epochs;
mod gaps;
mod group;
mod index;
mod lineage;
mod listing;
mod names;
mod object;
mod ownership;
#[rustfmt::skip]
#[expect(unreachable_pub, reason = "it is generated")]
mod proto;
mod reader;
mod replace;
mod requests;
mod restore;
mod restore_all;
mod times;
mod trims;
