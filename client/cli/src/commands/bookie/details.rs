//! `inkfast bookie show`: one bookie with its data directories.

use std::fmt;

use inkfast::Error;
use inkfast::ledger::BookieId;
use inkfast_catalog::Catalog;
use inkfast_control::bookies::Bookies;
use inkfast_control::text::mebibytes;
use serde::Serialize;

use crate::output::counted;

/// A bookie. The field names are part of the JSON output.
#[derive(Serialize)]
pub(super) struct BookieDetails {
    id: String,
    /// The name in its certificate.
    name: String,
    formatted_at_ms: u64,
    /// Empty while the bookie is down.
    addresses: Vec<String>,
    /// Why the bookie is read-only. Null if it is writable or down.
    read_only: Option<String>,
    rack: Option<String>,
    group: Option<String>,
    capacity_bytes: Option<u64>,
    free_bytes: Option<u64>,
    ledgers: usize,
    /// How many of these replicas are incomplete, and an upper bound on the missing bytes.
    incomplete_ledgers: usize,
    missing_bytes: u64,
    directories: Vec<DirectoryView>,
}

#[derive(Serialize)]
struct DirectoryView {
    log: String,
    /// How often the bookie has started with it.
    starts: u64,
    /// Ledgers below this id may be missing entries, because the directory was lost or rolled back.
    incomplete_below: Option<u64>,
}

impl BookieDetails {
    pub(super) async fn read(catalog: &Catalog, bookie: BookieId) -> Result<Self, Error> {
        let bookies = Bookies::read(catalog).await?;
        let decommissioned = || Error::Invalid(format!("bookie {bookie} was decommissioned"));
        let status = bookies.get(bookie).ok_or_else(decommissioned)?;
        let cookie = status.entry.cookie.clone();
        // A bookie that is down has no registration.
        let registration = status.registration();

        let directories = catalog.directories_of(bookie).await?.into_iter();
        let directories = directories.map(|(journal, _, state)| DirectoryView {
            log: journal.to_string(),
            starts: state.incarnation,
            incomplete_below: state.incomplete_below,
        });

        Ok(Self {
            id: bookie.to_string(),
            name: cookie.name,
            formatted_at_ms: cookie.formatted_at_ms,
            read_only: registration.and_then(|running| running.read_only.clone()),
            rack: registration.and_then(|running| running.rack.clone()),
            group: registration.and_then(|running| running.group.clone()),
            capacity_bytes: registration.map(|running| running.capacity_bytes),
            free_bytes: registration.map(|running| running.free_bytes),
            addresses: registration.map(|running| running.addresses.clone()).unwrap_or_default(),
            ledgers: status.ledgers.len(),
            incomplete_ledgers: status.incomplete.len(),
            missing_bytes: status.missing_bytes(),
            directories: directories.collect(),
        })
    }
}

impl fmt::Display for BookieDetails {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, name, addresses, read_only, rack, ledgers, .. } = self;
        let state = match (addresses.as_slice(), read_only) {
            // A bookie has no addresses while it is down.
            ([], _) => "down".to_owned(),
            (addresses, None) => format!("running at {}", addresses.join(", ")),
            (addresses, Some(why)) => format!("read-only at {}: {why}", addresses.join(", ")),
        };

        writeln!(f, "bookie {id}, {state}")?;
        writeln!(f, "name     {name}")?;
        writeln!(f, "rack     {}", rack.as_deref().unwrap_or("-"))?;
        if let Some(group) = &self.group {
            writeln!(f, "group    {group}")?;
        }
        if let (Some(free), Some(capacity)) = (self.free_bytes, self.capacity_bytes) {
            writeln!(f, "free     {} of {} GiB", free >> 30, capacity >> 30)?;
        }
        write!(f, "ledgers  {ledgers}")?;
        if self.incomplete_ledgers > 0 {
            let ledgers = counted(self.incomplete_ledgers, "ledger");
            let bytes = mebibytes(self.missing_bytes);
            write!(f, "\nmissing  entries of {ledgers}, up to {bytes}")?;
        }

        for DirectoryView { log, starts, incomplete_below } in &self.directories {
            write!(f, "\ndata directory with journal {log}, start count {starts}")?;
            if let Some(first) = incomplete_below {
                write!(f, "; ledgers below {first} may be missing entries")?;
            }
        }
        Ok(())
    }
}
