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
//! `restore` creates a log from it, and `recovery` all logs of a lost cluster. A restored log is linked to its origin,
//! and `lineage` follows these links.
//!
//! # Not here
//! Nothing in this crate deletes a record, in the cluster or in the bucket. It needs no lease and no conditional
//! request: two archivers at once store overlapping objects, which agree.

pub use archive::Archive;

/// What the command and the tests need besides the hidden methods of [`Archive`]. It is not a stable API.
#[doc(hidden)]
pub mod internal {
    pub use crate::archiver::{Archiver, Copied, Pass, Pattern};
    pub use crate::bucket::{Bucket, BucketError, Entry, open_bucket};
    pub use crate::contents::Contents;
    pub use crate::index::{Divergence, Index};
    pub use crate::lineage::{Lineage, Source};
    pub use crate::listing::Outline;
    pub use crate::names::{ObjectName, folder, folder_id};
    pub use crate::object::ObjectRecords;
    pub use crate::recovery::{Outcome, Recovery, Selection, Summary, has_id};
    pub use crate::requests::PATIENCE;
    pub use crate::restore::{Restore, RestorePlan};
}

mod archive;
mod archiver;
mod bucket;
mod contents;
mod index;
mod lineage;
mod listing;
mod names;
mod object;
#[rustfmt::skip]
#[expect(unreachable_pub, reason = "it is generated")]
mod proto;
mod reader;
mod recovery;
mod requests;
mod restore;
mod times;
