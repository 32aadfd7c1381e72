//! The bookie of Inkfast: stores the entries of ledgers.
//!
//! # One append
//! 1. `service` receives the entries of a client's stream and verifies them. Consecutive entries of
//!    a ledger become one request, and all requests for the same directory go to its `store`
//!    together.
//! 2. The store's task asks the gate of the ledger, which has the protocol's rules. The gate admits
//!    the entries, and the task appends them to the [`journal`].
//! 3. The journal writes and syncs a batch. Everything that was appended during one sync is in the next
//!    batch.
//! 4. The task notes the location of each entry and tells the gate that the entries are durable.
//!    The gate answers, and `service` acknowledges the entries to the client.
//!
//! Entries that arrive together stay together: they are admitted, written and acknowledged at once.
//! Each entry is written once.
//!
//! # What is in memory
//! * The gates of the ledgers in use, and the locations of their latest entries. A *checkpoint*
//!   moves the locations to the `index` on disk from time to time, with the position in the journal up
//!   to which the index is complete. A start replays the journal from that position.
//! * The last batches of the journal, so that tailing readers do not wait for the disk.
//!
//! `memory_budget` limits both.
//!
//! # Damage
//! The index can be made from the journal. If it is lost or damaged, even while the bookie runs, it is
//! rebuilt from the journal. That takes minutes on a large disk, and the bookie serves meanwhile.
//!
//! The journal can be damaged too. The consequences depend on whether the index has the damaged
//! records:
//! * If it has them, the fences, writers and tombstones among them are still known. Only entries
//!   are lost. They are answered with "corrupt", and everything else continues, also for their
//!   ledgers. This is the damage that the scrub finds.
//! * If it lacks them, a fence may be lost. These are damaged records after the last checkpoint,
//!   and all damaged records that a rebuild finds. The index then has a *gap*.
//!
//! An index that is being rebuilt also has a gap, until all segments are read. One rule covers
//! every gap: the bookie gets a new ledger id from the metastore, which divides the ledgers.
//! * Ledgers with a higher id are created after the gap, so none of their records can be missing.
//!   They are served as usual.
//! * Ledgers with a lower id may lack records. Entries that are found are served, and all others
//!   are "unknown", never "absent". Fences and recoveries are admitted. Writers are refused,
//!   because the lost record may be a fence. This ends when the index is rebuilt or, if records are
//!   lost, when the ledger is deleted.
//!
//! Until the metastore has answered, all ledgers count as lower, and the bookie is read-only.
//!
//! # Several directories
//! Each directory has a store of its own, with its journal and its index, so that one disk fails alone.
//! All records of a ledger are in one directory, which `directories` finds, or chooses for a new
//! ledger.
//!
//! Each directory lists the journals of all others. While one of them is missing, the ledgers of the
//! others are served as usual. All other ledgers are "unknown", and the bookie takes no new ones.
//!
//! # Deletion
//! 1. Garbage collection in `cluster` asks the metastore which ledgers were deleted. The store of
//!    such a ledger writes a *tombstone*, and from then on returns and takes no entry of it.
//! 2. The index counts the live bytes of each journal segment. *Compaction* takes segments that are
//!    less than half live, and copies their live records to the end of the journal, by ledger and at a
//!    limited rate.
//! 3. A segment without live records is dropped after the next checkpoint, and its file is used for
//!    a new segment.
//!
//! Tombstones are kept, because a writer may come late.
//!
//! While free disk space is low, the files of dropped segments are removed instead. Compaction then
//! takes every segment that is a quarter dead, even the one that is being written, if the copies
//! fit into the free space. A small disk has small segments, so that they mostly do.
//!
//! # Repair
//! The bookies repair ledgers without a coordinator:
//! * A bookie that has been away for too long is *lost*, and its ledgers are divided among the others. Each
//!   copies the entries to new bookies, and then names these in the metadata.
//! * Each bookie compares its replicas with the metadata, fetches missing entries, and records the result:
//!   `cluster/replica_checks` decides when, and `cluster/own_replicas` does it.
//! * A directory that is older than the metastore knows was rolled back. It is in *limbo* until it is refilled: the
//!   bookie calls no entry absent of the ledgers that existed then.
//! * Fences are not refilled. After each start, `service/writers` checks in the metastore that an earlier ledger is
//!   open before it admits the writer.
//!
//! # Promises
//! * Entries that were acknowledged are on disk, and survive a power loss.
//! * A fence is on disk before it is answered, and so are all adds that were admitted before it.
//! * An entry is called absent only if it was certainly never stored. A writer is admitted only if
//!   no fence of its ledger can be lost.
//! * After the metastore was restored from a backup, the bookie refuses the writers of all earlier
//!   ledgers from the moment that it registers there.
//! * On a nearly full disk writers are refused first, then recoveries. They are admitted again when
//!   there is enough free space. If the disk fills up all the same, writes wait.
//! * The records of a ledger are deleted only if the metastore confirms that the ledger was
//!   deleted.
//! * After a failed write or sync a store takes no writes until the bookie is restarted, and still
//!   serves its entries. The same holds if its directory is removed or replaced. An error before
//!   the write, such as a lack of file descriptors, only delays it.
//! * The whole journal, apart from its end, is verified about once a week.
//! * A client that is slow, or does not read its answers, delays only itself.
//! * Empty directories become a new bookie, whatever address it listens on, unless
//!   [`Options::checks_place`] is set.
//! * Of several processes with copies of the same directories only one serves: the others wait until it has
//!   ended, and a process that was replaced ends.
//! * Files of other programs are neither read nor changed.
//!
//! # Layers
//! From the bottom up: [`journal`] stores records and knows no ledgers. `index` knows where entries
//! are. `store` knows ledgers and no network. `directories` knows all stores. `service` and
//! `cluster` use them to serve clients and to talk to the metastore. [`doctor`] examines the
//! directory of a bookie that does not run.
//!
//! # Not here
//! * Damaged segments are kept as long as the bookie, so that a rebuild finds the damage again.
//! * No ledger moves from one directory to another, and a lost directory cannot be given up: drain the
//!   bookie, and start it with empty directories.
//! * Replicas of ledgers that were moved to other bookies are removed only at startup, by
//!   `cluster/unneeded_copies`. A running bookie keeps them until the ledger is deleted.

pub use daemon::{Bookie, Config, Options};
pub use error::Error;

/// The free space of a directory's file system below which its bookie refuses writers.
pub type MinFree = inkfast_disk::MinFree;

mod cluster;
mod daemon;
mod directories;
pub mod doctor;
mod error;
#[cfg(test)]
mod fuzz;
mod index;
pub mod journal;
mod memory_budget;
mod metrics;
#[rustfmt::skip]
#[expect(unreachable_pub, reason = "it is generated")]
mod proto;
mod record;
mod service;
mod store;
