//! The bookies as JSON and as text.

use std::fmt;

use inkfast::{BookieId, Error, Replication};
use inkfast_catalog::Catalog;
use inkfast_catalog::replication_status::{BookieCopies, ReplicationStatus};
use inkfast_wire::certificate_warning;
use serde::Serialize;

use crate::output::counted;

/// All bookies that are running or have ledgers.
#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct BookiesView(Vec<BookieView>);

/// A bookie. The field names are part of the JSON output.
#[derive(Serialize)]
pub(crate) struct BookieView {
    id: String,
    state: &'static str,
    /// Why the bookie is read-only. Null if it is writable or down.
    reason: Option<String>,
    /// The last known address if the bookie is down.
    address: Option<String>,
    rack: Option<String>,
    free_bytes: Option<u64>,
    ledgers: usize,
    /// How many of these replicas are incomplete, and an upper bound on the missing bytes.
    incomplete_ledgers: usize,
    missing_bytes: u64,
    /// Null if the bookie is down, or runs an earlier release.
    certificate_ends_at_ms: Option<u64>,
    /// Null if the bookie is down, or runs a release before 0.1.3.
    version: Option<String>,
    /// Problems that the bookie reports.
    warnings: Vec<String>,
    #[serde(skip)]
    is_down: bool,
    /// Whether an operator has made the bookie read-only, or drains it.
    #[serde(skip)]
    is_read_only_by_operator: bool,
    /// Why a registered bookie did not respond.
    #[serde(skip)]
    unresponsive: Option<String>,
    /// Whether the bookie has completed its replicas, and has not recorded the end of its refill yet.
    #[serde(skip)]
    is_ending_refill: bool,
}

impl BookiesView {
    /// Reads what operators have set for the bookies of a status.
    pub(crate) async fn read(catalog: &Catalog, status: &ReplicationStatus) -> Result<Self, Error> {
        let drained = catalog.drained_bookies().await?;
        let read_only = catalog.read_only_bookies().await?;
        let mut bookies = Vec::new();
        for (bookie, copies) in &status.bookies {
            let mut view = BookieView::new(*bookie, copies);
            if drained.contains(bookie) {
                view.state = if view.ledgers > 0 { "draining" } else { "drained" };
            }
            view.is_read_only_by_operator = drained.contains(bookie) || read_only.contains(bookie);
            if copies.registration.is_none()
                && view.ledgers > 0
                && let Some(last) = catalog.last_registration(*bookie).await?
            {
                (view.address, view.rack) = (last.addresses.first().cloned(), last.rack);
            }
            // Omit bookies that are down and have no ledgers.
            if copies.registration.is_some() || view.ledgers > 0 {
                bookies.push(view);
            }
        }
        Ok(Self(bookies))
    }
}

impl BookieView {
    fn new(bookie: BookieId, copies: &BookieCopies) -> Self {
        let registration = copies.registration.as_ref();
        let reason = registration.and_then(|found| found.read_only.clone());
        Self {
            id: bookie.to_string(),
            state: match (registration, &reason) {
                (None, _) => "away",
                (Some(_), Some(_)) => "read-only",
                (Some(_), None) => "running",
            },
            reason,
            address: registration.and_then(|found| found.addresses.first().cloned()),
            rack: registration.and_then(|found| found.rack.clone()),
            free_bytes: registration.map(|found| found.free_bytes),
            ledgers: copies.ledgers.len(),
            incomplete_ledgers: copies.incomplete.len(),
            missing_bytes: copies.missing_bytes(),
            certificate_ends_at_ms: registration.and_then(|found| found.certificate_ends_at_ms),
            version: registration.and_then(|found| found.release.clone()),
            warnings: registration.map(|found| found.warnings.clone()).unwrap_or_default(),
            is_down: registration.is_none(),
            is_read_only_by_operator: false,
            unresponsive: copies.unresponsive.as_ref().map(ToString::to_string),
            is_ending_refill: copies.is_refilling && copies.incomplete.is_empty(),
        }
    }

    /// Returns how messages refer to the bookie: by its address if known, otherwise by its id.
    fn name(&self) -> &str {
        self.address.as_ref().unwrap_or(&self.id)
    }

    /// Returns one message per problem.
    fn problems(&self) -> Vec<String> {
        let bookie = self.name();
        let mut problems: Vec<_> =
            self.warnings.iter().map(|warning| format!("bookie {bookie}: {warning}")).collect();
        // Bookies of earlier releases give only the reason.
        if let Some(reason) = &self.reason
            && problems.is_empty()
            && !self.is_read_only_by_operator
        {
            problems.push(format!("bookie {bookie} is read-only: {reason}"));
        }
        if let Some(why) = self.unresponsive.as_ref().filter(|_| self.ledgers > 0) {
            problems.push(format!(
                "bookie {bookie} is registered but does not respond ({why}): check that it is \
                 running and reachable"
            ));
        }
        if self.is_ending_refill {
            problems.push(format!(
                "bookie {bookie} is still refilling a data directory: wait for it to finish"
            ));
        }
        let certificate = self.certificate_ends_at_ms.and_then(certificate_warning);
        problems.extend(certificate.map(|it| format!("the certificate of bookie {bookie} {it}")));
        problems
    }
}

impl BookiesView {
    /// Returns one message per problem, for all bookies.
    pub(crate) fn problems(&self) -> impl Iterator<Item = String> {
        self.0.iter().flat_map(BookieView::problems)
    }

    /// Returns the name and the release of each running bookie.
    pub(crate) fn versions(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.0.iter().filter(|it| !it.is_down).map(|it| (it.name(), it.version.as_deref()))
    }

    /// Returns the number of writable bookies, and the total.
    pub(crate) fn writable(&self) -> (usize, usize) {
        let running = self.0.iter().filter(|bookie| bookie.state == "running");
        (running.count(), self.0.len())
    }

    /// Returns the problem that too few bookies are writable, if the cluster has it.
    pub(crate) fn shortage(&self) -> Option<String> {
        let (writable, total) = self.writable();
        let ensemble = Replication::DEFAULT.ensemble();
        let withdrawn = self.0.iter().filter(|bookie| bookie.is_read_only_by_operator);
        let withdrawn: Vec<_> = withdrawn.map(BookieView::name).collect();
        // A cluster smaller than the default ensemble uses smaller ones.
        let needed = total.min(ensemble);
        if writable >= needed {
            return None;
        }
        let mut problem = format!("only {writable} of {total} bookies are writable");
        if let Some(down) = self.describe_down() {
            problem += &format!(" ({down})");
        }
        if total - withdrawn.len() < needed {
            problem += &format!(
                "; new ledgers cannot be created with the default ensemble: start another bookie, \
                 or undo `read-only` or `drain` for {}",
                withdrawn.join(", ")
            );
        }
        Some(problem)
    }

    /// Names the bookies that are down, as in `bookie a:1 is down`. Returns `None` if all are up.
    pub(crate) fn describe_down(&self) -> Option<String> {
        let down = self.0.iter().filter(|bookie| bookie.is_down).map(BookieView::name);
        match &down.collect::<Vec<_>>()[..] {
            [] => None,
            [bookie] => Some(format!("bookie {bookie} is down")),
            bookies => Some(format!("bookies {} are down", bookies.join(", "))),
        }
    }
}

/// Describes a number of bytes in MB, rounded up so that it is 0 only if nothing is left.
pub(crate) fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes.div_ceil(1 << 20))
}

/// Describes an upper bound of missing bytes, to follow other text. Open ledgers have none.
pub(crate) fn up_to(bytes: u64) -> String {
    if bytes == 0 { String::new() } else { format!(", up to {}", megabytes(bytes)) }
}

impl fmt::Display for BookiesView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BOOKIE      LEDGERS     FREE GB  RACK          ADDRESS, ID")?;
        for view in &self.0 {
            let BookieView { id, state, reason, address, rack, free_bytes, ledgers, .. } = view;
            let free = free_bytes.map_or_else(|| "-".to_owned(), |free| (free >> 30).to_string());
            let rack = rack.as_deref().unwrap_or("-");
            let address = address.as_deref().unwrap_or("-");
            write!(f, "\n{state:<9}  {ledgers:>8}  {free:>10}  {rack:<12}  {address}  {id}")?;
            if let Some(reason) = reason {
                write!(f, "  ({reason})")?;
            }
            if view.incomplete_ledgers > 0 {
                let (ledgers, bytes) =
                    (counted(view.incomplete_ledgers, "ledger"), up_to(view.missing_bytes));
                write!(f, "  (missing entries of {ledgers}{bytes})")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use inkfast_catalog::Registration;
    use uuid::Uuid;

    use super::*;

    /// Each letter is a bookie: `w`ritable, `d`own, `f`ull, or read-only by an `o`perator.
    fn bookies(states: &str) -> BookiesView {
        let view = |(number, state): (usize, char)| {
            let read_only = "fo".contains(state).then(|| "read-only".to_owned());
            let mut copies = BookieCopies::default();
            copies.registration =
                (state != 'd').then(|| Registration { read_only, ..Registration::default() });
            BookieView {
                address: Some(format!("b:{number}")),
                is_read_only_by_operator: state == 'o',
                ..BookieView::new(BookieId(Uuid::nil()), &copies)
            }
        };
        BookiesView(states.char_indices().map(view).collect())
    }

    #[test]
    fn an_operators_read_only_bookie_is_a_problem_only_if_it_prevents_new_ledgers() {
        for states in ["", "w", "www", "wwwo", "wwwoo"] {
            assert_eq!(bookies(states).shortage(), None, "{states}");
        }
        for states in ["o", "oo", "wo", "wwo", "wwoo"] {
            let problem = bookies(states).shortage().unwrap();
            assert!(problem.contains("new ledgers cannot be created"), "{states}: {problem}");
        }
        assert_eq!(bookies("wf").shortage().unwrap(), "only 1 of 2 bookies are writable");
    }

    #[test]
    fn bookies_that_are_down_are_named() {
        let problem = bookies("wdw").shortage().unwrap();
        assert_eq!(problem, "only 2 of 3 bookies are writable (bookie b:1 is down)");
        assert_eq!(bookies("dwd").describe_down().unwrap(), "bookies b:0, b:2 are down");
        assert_eq!(bookies("wfo").describe_down(), None);
    }
}
