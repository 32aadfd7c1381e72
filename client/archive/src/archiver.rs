//! The archiver. It stores no state of its own: the cursor of each log says how far that is archived.
//!
//! A pass finds the logs, and [`copy`] copies one of them.
//!
//! A log *stalls* if its bookies do not respond in time. A *probe* then reads the log in the background.
//!
//! A *note* is an empty object whose name records a trim or a gap of a log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, mem};

use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::ledger::LedgerId;
use inkfast::{Client, Error, Role};
use inkfast_catalog::history::ROLLED_BACK;
use inkfast_metastore::Version;
use inkfast_protocol::log::check_name;
use inkfast_wire::RateLimiter;
use inkfast_wire::sync::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use uuid::Uuid;

use crate::{Archive, ownership};

use copy::{Ending, LogCopy, Start};
use probes::{Probed, Probes};

mod copy;
mod probes;

/// How many logs are checked for new records at once.
const CHECKS_MAX: usize = 32;
/// How many logs are copied at once. Each takes up to four times the size of an object in memory.
const COPIES_MAX: usize = 4;
/// How long a log may hold its slot while no record arrives.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Copies logs to an archive.
pub struct Archiver {
    client: Client,
    archive: Archive,
    patterns: Vec<Pattern>,
    /// The limit of the bytes that all copies read, if there is one.
    rate_limiter: Option<RateLimiter>,
    copies: Semaphore,
    /// What this process has last done to each log, by its name.
    written: Mutex<BTreeMap<String, Written>>,
    /// The first position that this process has last noted for each log, by its name.
    noted: Mutex<BTreeMap<String, Noted>>,
    /// The archive and the position of this process's last note of a gap, by the log's name.
    noted_gaps: Mutex<BTreeMap<String, (Uuid, u64)>>,
    /// The id of the archive that was last found to be this cluster's.
    owned_archive: Mutex<Option<Uuid>>,
    probes: Probes,
}

/// A first position of which an archive has a note.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Noted {
    archive: Uuid,
    log: LedgerId,
    first: u64,
}

#[derive(Clone, Copy)]
struct Written {
    /// The version of the cursor.
    version: Version,
    /// Whether the folder may have objects beyond the cursor.
    has_later: bool,
}

/// The name of a log, or a prefix and `*`.
#[derive(Clone, Debug)]
pub struct Pattern(String);

/// The result of a pass.
#[derive(Debug, Default)]
pub struct Pass {
    /// The number of logs that match.
    pub logs: usize,
    /// The patterns that match no log.
    pub unmatched: Vec<String>,
    /// The logs that have failed.
    pub failed: BTreeMap<String, Error>,
    /// The logs whose bookies have further records that are not known to be confirmed, as after a writer's crash.
    pub unconfirmed: BTreeSet<String>,
    /// The logs that were left alone, because their restore has not ended.
    pub restoring: BTreeSet<String>,
    /// Whether the time was over before a log was copied to its end.
    pub is_unfinished: bool,
}

/// An event of a pass.
#[derive(Debug)]
pub enum Copied<'a> {
    /// This many of the logs were visited.
    Logs {
        /// The logs so far.
        done: usize,
        /// All logs of the pass.
        total: usize,
    },
    /// An object was stored.
    Object {
        /// The number of its records.
        records: u64,
        /// The size of their payloads.
        bytes: u64,
    },
    /// A log no longer had these positions, so the archive does not get them.
    Skipped(&'a str, Range<u64>),
}

impl Archiver {
    /// Creates an archiver that reads at most `rate` bytes per second, unless that is 0.
    pub fn new(
        client: Client,
        archive: Archive,
        patterns: Vec<Pattern>,
        rate: u64,
    ) -> Result<Self, Error> {
        if client.certificate_name().role != Role::Client {
            return Err(Error::Invalid("an archiver needs the certificate of a client".to_owned()));
        }
        Ok(Self::of_any_role(client, archive, patterns, rate))
    }

    fn of_any_role(client: Client, archive: Archive, patterns: Vec<Pattern>, rate: u64) -> Self {
        Self {
            client,
            archive,
            patterns,
            rate_limiter: if rate == 0 { None } else { Some(RateLimiter::new(rate)) },
            copies: Semaphore::new(COPIES_MAX),
            written: Mutex::default(),
            noted: Mutex::default(),
            noted_gaps: Mutex::default(),
            owned_archive: Mutex::default(),
            probes: Probes::default(),
        }
    }

    /// Copies a log from a position on, whatever the archive has. It uses no cursor, so an admin can run it too.
    pub(crate) async fn copy_from(
        client: &Client,
        archive: &Archive,
        name: &str,
        position: u64,
    ) -> Result<(), Error> {
        let archiver = &Self::of_any_role(client.clone(), archive.clone(), Vec::new(), 0);
        let log_copy = LogCopy {
            archiver,
            archive: archiver.archive_id().await?,
            name,
            start: Start::Position(position),
            deadline: None,
            patience: None,
            report: &|_| {},
            unconfirmed: &Mutex::default(),
        };
        log_copy.run().await.map(drop)
    }

    /// Returns the id of the archive. Fails if that belongs to another cluster.
    async fn archive_id(&self) -> Result<Uuid, Error> {
        let id = self.archive.id().await?;
        let is_known = *self.owned_archive.lock() == Some(id);
        if !is_known && ownership::check(&self.client, &self.archive, id).await? {
            *self.owned_archive.lock() = Some(id);
        }
        Ok(id)
    }

    /// Copies the confirmed records of all matching logs. After `deadline`, it stores only one more object for each,
    /// so that a large log does not delay the next pass over the others. For the same reason, it then does not wait for
    /// a log whose bookies are slow to respond: that fails until a read in the background has succeeded.
    pub async fn pass(
        &self,
        deadline: Option<Instant>,
        report: &(dyn Fn(Copied<'_>) + Sync),
    ) -> Result<Pass, Error> {
        let archive_id = self.archive_id().await?;
        if self.client.catalog().history().await?.is_rolled_back {
            return Err(Error::Invalid(ROLLED_BACK.to_owned()));
        }

        let mut names: BTreeSet<_> = self.client.catalog().log_names().try_collect().await?;
        names.retain(|name| self.patterns.iter().any(|pattern| pattern.matches(name)));
        // Forget the logs that no longer exist.
        self.written.lock().retain(|name, _| names.contains(name));
        self.noted.lock().retain(|name, _| names.contains(name));
        self.noted_gaps.lock().retain(|name, _| names.contains(name));
        self.probes.retain(&names);

        let mut pass = Pass { logs: names.len(), ..Pass::default() };
        for pattern in &self.patterns {
            if !names.iter().any(|name| pattern.matches(name)) {
                pass.unmatched.push(pattern.to_string());
            }
        }

        let unconfirmed = &Mutex::default();
        let copy_log = |(name, probed): (String, Result<Probed, Error>)| async move {
            let patience = match probed {
                Ok(Probed::NotNeeded) => Some(STALL_TIMEOUT),
                // If the log has stalled before and its probe has since succeeded, copy it without the stall timeout.
                Ok(Probed::Succeeded) => None,
                Err(error) => return (name, Err(error)),
            };
            let log_copy = LogCopy {
                archiver: self,
                archive: archive_id,
                name: &name,
                start: Start::Cursor,
                deadline,
                patience,
                report,
                unconfirmed,
            };
            let copied = log_copy.run().await;
            (name, copied)
        };

        let mut logs_to_copy = Vec::new();
        for name in names {
            let probed = self.probes.check(&self.client.log(&name));
            logs_to_copy.push((name, probed));
        }

        let mut done = 0;
        while !logs_to_copy.is_empty() {
            let mut outcomes = stream::iter(mem::take(&mut logs_to_copy))
                .map(copy_log)
                .buffer_unordered(CHECKS_MAX);
            while let Some((name, outcome)) = outcomes.next().await {
                match outcome {
                    Ok(Ending::Finished) => {}
                    Ok(Ending::Deadline) => pass.is_unfinished = true,
                    Ok(Ending::Stalled(position)) => {
                        let error = self.probes.start(self.client.log(&name), position);
                        if deadline.is_none() {
                            // The log is copied again below, and counts as done only then.
                            continue;
                        }
                        pass.failed.insert(name, error);
                    }
                    // The log was deleted since the listing, so there is nothing to copy.
                    Err(Error::LogNotFound(_) | Error::LogDeleted(_)) => {}
                    Err(Error::Restoring(_)) => {
                        pass.restoring.insert(name);
                    }
                    Err(error) => {
                        pass.failed.insert(name, error);
                    }
                }
                done += 1;
                report(Copied::Logs { done, total: pass.logs });
            }

            // A pass without a deadline waits for the probes of the stalled logs, and copies those logs again.
            if deadline.is_none() {
                logs_to_copy = self.probes.finish().await;
            }
        }
        pass.unconfirmed = mem::take(&mut unconfirmed.lock());
        Ok(pass)
    }
}

impl Pattern {
    pub(crate) fn is_any(&self) -> bool {
        self.0 == "*"
    }

    /// Returns whether the pattern stands for a name.
    pub fn matches(&self, name: &str) -> bool {
        match self.0.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => self.0 == name,
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text != "*" {
            check_name(text.strip_suffix('*').unwrap_or(text))?;
        }
        Ok(Self(text.to_owned()))
    }
}
