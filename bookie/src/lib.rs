//! The bookie, Inkfast's storage server. It stores the entries of ledgers durably and serves them
//! to clients. Run one with [`Bookie::start`], and inspect the data directory of a stopped one with
//! [`doctor`].
//!
//! **This crate is internal:** its API can change in any release.
//!
//! # Write path
//! 1. `service` receives entries on a client's stream and verifies them. Consecutive entries of a
//!    ledger form one request, and all requests for the same directory are submitted to its `store`
//!    together.
//! 2. The store's task passes them to the ledger's *gate*, which implements the protocol's rules.
//!    If the gate admits the entries, the task appends them to the [`journal`].
//! 3. The journal writes and fsyncs a batch. Everything appended during that fsync forms the next
//!    batch (group commit).
//! 4. The task records the location of each entry, and tells the gate that the entries are durable.
//!    `service` then acknowledges them to the client.
//!
//! Entries that arrive together are admitted, written and acknowledged together. The journal is
//! also the long-term storage, so only compaction writes an entry a second time.
//!
//! # Memory
//! * The gates of active ledgers, and the locations of their latest entries. A periodic
//!   *checkpoint* moves the locations to the on-disk `index`, with the journal position up to which
//!   the index is complete. At startup, the journal is replayed from that position.
//! * The latest journal batches, so that tailing reads do not wait for the disk.
//!
//! `memory_budget` divides the configured memory among caches and entries in flight. Checkpoints
//! bound the gates and locations.
//!
//! Besides that budget, a bookie uses up to 32 MiB for connections and repairs, and 2 to 20 MiB of I/O buffers per
//! directory. The reads of all clients share a further budget, which is half of the configured memory and at least
//! 128 MiB. `service/read_memory` divides it among the connections. With one directory and the default of 256 MiB, a
//! bookie thus uses up to about 490 MiB.
//!
//! # Files
//! * `log-<number>` is a journal file, of up to 256 MiB. Small entries that a writer appends together are stored as
//!   one *run* with one checksum, so a read reads the whole run, and corruption affects all its entries. A run of
//!   a striped ledger has at most Qw entries.
//! * `spare-*` is one of up to two dropped journal files, which are kept because overwriting is faster.
//! * `bookie` and `bookie.copy` hold the bookie's identity. Either is sufficient.
//! * `.mirror`, in one of the directories, is a copy of the metadata. The bookie continues it after a restart, and rewrites it
//!   when it has tripled in size. `.mirror.at-<revision>` is a mirror that was set aside, until the next recovery.
//! * `.forgotten-below` is an id above all ledgers whose tombstones were forgotten, and `.forgotten-at` is a revision of
//!   the metastore that records their deletions.
//! * `.probe` is written and synced by health checks.
//!
//! On Linux, the journal is written with direct I/O (`O_DIRECT` and `O_DSYNC`), in blocks of 4 KiB. If the file system
//! refuses that, for example on a device with larger sectors, the bookie logs a warning, and uses buffered I/O for that
//! directory until it restarts. An I/O error never causes this fallback.
//!
//! # Corruption
//! A lost or corrupt index is rebuilt from the journal, even while the bookie is running. This
//! takes minutes on a large disk, during which the bookie serves requests.
//!
//! The effect of journal corruption depends on whether the corrupt records are indexed:
//! * If they are, the fences, writers and tombstones among them are still known. Only entries are
//!   lost. Reading them returns "corrupt", and nothing else is affected, not even their ledgers.
//!   This is the corruption that scrubbing finds.
//! * If they are not, a fence may be lost, and the index has an *omission*. This applies to corrupt
//!   records after the last checkpoint, and to all corrupt records that a rebuild finds.
//!
//! An index also has an omission while it is being rebuilt. For every omission, the bookie allocates a new
//! ledger id from the metastore, which divides the ledgers in two:
//! * Ledgers with a higher id were created after the omission, so none of their records can be missing.
//!   They are served as usual.
//! * Ledgers with a lower id may have missing records. Entries that are found are served, and all
//!   others are "unknown", never "absent". Fences and recoveries are admitted. Writers are refused,
//!   because the lost record may be a fence. This lasts until the index is rebuilt or, if records
//!   are lost, until the ledger is deleted.
//!
//! Until the metastore has returned that id, all ledgers count as lower, and the store is
//! read-only.
//!
//! # Multiple directories
//! Each data directory has its own store, with a journal and an index, so disks fail independently.
//! All records of a ledger are in one directory, which `directories` finds, or chooses for a new
//! ledger.
//!
//! Each directory lists the journals of all the others. While a directory is missing, the ledgers
//! in the others are served as usual. All other ledgers are "unknown", and the bookie accepts no
//! new ones.
//! It also adds no directory then, because an empty one could be the mount point of the missing disk. Once the missing
//! one opens, the bookie restarts with it.
//!
//! # Deletion and compaction
//! 1. Garbage collection in `cluster` learns from the metastore which of the bookie's ledgers were
//!    deleted. The ledger's store writes a *tombstone*, and from then on neither returns nor accepts
//!    its entries.
//! 2. The index counts the live bytes of each journal file. *Compaction* selects those that
//!    are less than half live, and copies their live records to the end of the journal, sorted by
//!    ledger and at a limited rate.
//! 3. A journal file without live records is dropped after the next checkpoint, and is reused under a new number.
//! 4. Within three hours, the metastore has the ledger among its deleted ids, and the store *forgets* the tombstone. A late
//!    writer is then refused because the metastore does not list its ledger.
//!
//! While free disk space is low, dropped journal files are deleted instead of reused.
//! Compaction then selects every journal file that is more than a quarter dead, even the active one, if
//! its live records fit into the free space. Small disks use small files, so they usually fit.
//!
//! # Re-replication
//! Bookies repair under-replicated ledgers without a coordinator:
//! * [`inkfast_control`] moves the replicas of lost and drained bookies to others.
//! * Each bookie compares its replicas with the metadata, fetches missing entries, and records the
//!   result. `cluster/replica_checks` schedules this work, and `cluster/own_replicas` performs it.
//! * A directory that is older than its state in the metastore was rolled back. It is in *limbo*
//!   until it is refilled: the bookie reports no entry as absent for the ledgers that existed when
//!   the rollback was detected.
//! * Fences are not re-replicated. After a restart, `service/writers` checks in the metastore that
//!   an earlier ledger is open before it admits the writer.
//!
//! # Guarantees
//! * Acknowledged entries are durable, and survive a power loss.
//! * A fence is durable before the bookie responds, and so are all adds that were admitted before
//!   it.
//! * An entry is reported as absent only if it was certainly never stored. A writer is admitted
//!   only if no fence of its ledger can have been lost.
//! * After the metastore is restored from a backup, the bookie refuses the writers of all earlier
//!   ledgers from the moment it registers again.
//! * On a nearly full disk, writers are refused first, and then recoveries. Both are admitted again
//!   when there is enough free space. If the disk fills up nevertheless, writes wait.
//! * Entries are deleted only if the metastore confirms that their ledger was deleted, or was moved
//!   to other bookies.
//! * After a failed write or fsync, a store accepts no writes until its disk works and its journal is replayed,
//!   but still serves reads. If its directory is removed or replaced, it needs a restart. An error before
//!   the write, such as running out of file descriptors, only delays it. The retries stop after a
//!   minute unless the error is a shortage of resources.
//! * The whole journal is verified about once a week, if the scrub rate allows it.
//! * A client that is slow, or does not read its responses, delays only itself, and other reads of entries over 1 MiB.
//! * Empty directories become a new bookie unless another bookie is running at the same address, or
//!   [`Options::checks_place`] refuses them.
//! * If several processes have copies of the same directories, only one serves requests. A copy that meets
//!   the running original is refused until an operator declares a rollback, and a process that was replaced shuts down.
//! * Files of other programs are neither read nor modified.
//!
//! # Layers
//! From the bottom up: [`journal`] stores records, and knows nothing about ledgers. `index` maps
//! entries to their locations. `store` implements ledgers, without networking. `directories`
//! manages all stores. `service` uses them to serve clients, and `cluster` to work with the
//! metastore. [`doctor`] examines the directory of a stopped bookie.
//!
//! # Limitations
//! * A corrupt journal file that a replay or a rebuild has found is kept permanently, so that the next rebuild finds
//!   the corruption again. One that only the scrub has found is compacted as usual.
//! * Tombstones stay if 0.1.8 or an earlier release has removed their deletion records, or if their ledgers are from
//!   before the last restore of the metastore.
//! * Ledgers never move between directories. A lost directory cannot be removed from a bookie, only
//!   replaced by an empty one with [`Config::rejoin_empty`].
//! * On macOS, journal space is not preallocated, so only the minimum of free space keeps writes from failing on a full
//!   disk. Scrubbing may read the page cache instead of the disk. After a crash, a restarted bookie waits for its
//!   previous lease to expire.

pub use daemon::{Bookie, Config, Options};
pub use error::Error;

/// The free space on a directory's file system below which the bookie refuses writers.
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
pub mod preparation;
#[rustfmt::skip]
#[expect(unreachable_pub, reason = "it is generated")]
mod proto;
mod record;
mod service;
mod store;
