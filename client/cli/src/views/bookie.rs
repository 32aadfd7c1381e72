//! The bookies as JSON and as text.

use std::fmt;

use inkfast_control::bookies::{Bookie, Bookies};
use inkfast_control::text::{counted, up_to};
use serde::Serialize;

use crate::output::or_dash;

/// The released value of `state` for a bookie that is down.
const DOWN_IN_JSON: &str = "away";

/// All bookies that are running or have ledgers.
#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct BookiesView(Vec<BookieView>);

/// A bookie. The field names are part of the JSON output.
#[derive(Serialize)]
pub(crate) struct BookieView {
    id: String,
    pub(crate) state: &'static str,
    /// Why the bookie is read-only. Null if it is writable or down.
    reason: Option<String>,
    /// The last known address if the bookie is down.
    address: Option<String>,
    rack: Option<String>,
    group: Option<String>,
    free_bytes: Option<u64>,
    ledgers: usize,
    /// How many of these replicas are incomplete, and an upper bound on the missing bytes.
    incomplete_ledgers: usize,
    missing_bytes: u64,
    /// Null if the bookie is down.
    certificate_ends_at_ms: Option<u64>,
    /// Null if the bookie is down.
    version: Option<String>,
    /// Whether the bookie is down, and its drain waits for a spare.
    awaits_drain: bool,
    /// Problems that the bookie reports.
    warnings: Vec<String>,
}

impl BookiesView {
    pub(crate) fn new(bookies: &Bookies) -> Self {
        Self(bookies.in_use().map(BookieView::new).collect())
    }

    /// Returns the name and the release of each running bookie.
    pub(crate) fn versions(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let registered = self.0.iter().filter(|it| it.free_bytes.is_some());
        registered.map(|bookie| {
            let name = bookie.address.as_deref().unwrap_or(&bookie.id);
            (name, bookie.version.as_deref())
        })
    }
}

impl BookieView {
    pub(crate) fn new(bookie: &Bookie) -> Self {
        // A bookie that is down has no current registration, but the roster keeps its last one.
        let registration = bookie.registration();
        let last_registration = &bookie.entry.registration;
        let reason = registration.and_then(|running| running.read_only.clone());

        // A disk fault may be among the registered warnings too, and is listed only once.
        let mut warnings = registration.map(|running| running.warnings.clone()).unwrap_or_default();
        warnings.retain(|warning| !bookie.faults.contains(warning));
        warnings.extend(bookie.faults.iter().cloned());

        // `is_drained` is set from the beginning of a drain on.
        let state = if bookie.entry.is_drained && bookie.ledger_count() == 0 {
            "drained"
        } else if bookie.entry.is_drained {
            "draining"
        } else if bookie.is_down() {
            DOWN_IN_JSON
        } else if reason.is_some() {
            "read-only"
        } else {
            "running"
        };
        Self {
            id: bookie.id.to_string(),
            state,
            reason,
            address: last_registration.addresses.first().cloned(),
            rack: last_registration.rack.clone(),
            group: last_registration.group.clone(),
            free_bytes: registration.map(|running| running.free_bytes),
            ledgers: bookie.ledger_count(),
            incomplete_ledgers: bookie.incomplete.len(),
            missing_bytes: bookie.missing_bytes(),
            certificate_ends_at_ms: registration.and_then(|running| running.certificate_ends_at_ms),
            version: registration.and_then(|running| running.release.clone()),
            awaits_drain: bookie.entry.awaits_drain,
            warnings,
        }
    }
}

impl fmt::Display for BookiesView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BOOKIE      LEDGERS    FREE GiB  RACK          ADDRESS, ID")?;
        for view in &self.0 {
            let BookieView { id, state, reason, address, rack, free_bytes, ledgers, .. } = view;
            let state = if *state == DOWN_IN_JSON { "down" } else { state };
            let free_gib = or_dash(free_bytes.map(|bytes| bytes >> 30));
            let rack = rack.as_deref().unwrap_or("-");
            let address = address.as_deref().unwrap_or("-");
            write!(f, "\n{state:<9}  {ledgers:>8}  {free_gib:>10}  {rack:<12}  {address}  {id}")?;
            if let Some(group) = &view.group {
                write!(f, "  (group {group})")?;
            }
            if let Some(reason) = reason {
                write!(f, "  ({reason})")?;
            }
            if view.awaits_drain {
                write!(f, "  (its drain waits for a spare)")?;
            }
            if view.incomplete_ledgers > 0 {
                let ledgers = counted(view.incomplete_ledgers, "ledger");
                let bytes = up_to(view.missing_bytes);
                write!(f, "  (missing entries of {ledgers}{bytes})")?;
            }
        }
        Ok(())
    }
}
