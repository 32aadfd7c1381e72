//! Judges the daemons and the takeovers. Each cause gets one finding, which lists its symptoms. Ledgers that have
//! become unavailable get findings of their own, so that a script can tell an outage from a loss of redundancy.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::rack_label;
use inkfast_protocol::Replication;
use inkfast_text::shell::CommandLine;
use inkfast_wire::CertificateState;

use super::blocked::Blocked;
use super::code::Code;
use super::failed_repairs;
use super::finding::Finding;
use super::members::Members;
use super::outage::Outage;
use super::unavailable::{self, Unavailable};
use crate::absence::Absence;
use crate::bookies::{Bookie, Bookies};
use crate::failover::Obstacle;
use crate::logs::Logs;
use crate::open_ledgers::OpenLedgers;
use crate::text::{counted, subject};
use crate::unreadable::Unreadable;

/// What the audit has found out about the logs and the ledgers.
#[derive(Clone, Copy)]
pub(crate) struct Scanned<'a> {
    pub(crate) logs: &'a Logs,
    pub(crate) open: &'a OpenLedgers,
    pub(crate) unreadable: &'a Unreadable,
}

/// What is wrong with the daemons, and what follows from it.
pub(crate) struct Causes {
    pub(crate) findings: Vec<Finding>,
    pub(crate) blocked_logs: BTreeMap<String, Obstacle>,
    pub(crate) unavailable: Unavailable,
}

/// Judges the daemons, and the logs and ledgers that depend on them.
pub(crate) fn find(
    members: &Members,
    bookies: &Bookies,
    Scanned { logs, open, unreadable }: Scanned<'_>,
    now_ms: u64,
) -> Causes {
    let roster = bookies.roster();
    let blocked = Blocked::find(bookies, &roster, logs);
    let outage = Outage::find(members, bookies, &blocked.by_outage);
    let unavailable = unavailable::find(bookies, open, unreadable);

    // The members that are down together with a rack are named in the finding about the outage.
    let mut findings = members.findings_except(&outage.members);
    // Waiting for re-replication is advised only if every ledger has replicas to copy from.
    let repair_delay = if unavailable.has_sources { Some(roster.repair.delay()) } else { None };
    findings.extend(outage.findings(repair_delay));

    for bookie in bookies.iter() {
        findings.extend(of_faults(bookie));
        findings.extend(of_certificate(bookie, now_ms));
        findings.extend(of_replacement(bookie));
        findings.extend(failed_repairs::finding(bookie));
        if let Some(why) = &bookie.why_unregistered {
            let text = format!("bookie {} is running, but is not registered: {why}", bookie.name());
            // An unregistered bookie counts as down. That is harmless only if no ledger or takeover needs it.
            let outage_blocks_logs = blocked.by_outage.describe().is_some();
            if bookie.ledgers.is_empty() && !outage_blocks_logs {
                findings.push(Finding::warning(Code::BookieUnregistered, text));
            } else {
                findings.push(Finding::unhealthy(Code::BookieUnregistered, text));
            }
        }
    }

    findings.extend(of_slow_metastore(bookies));
    findings.extend(blocked.findings(bookies));
    findings.extend(unavailable.findings);
    findings.extend(of_too_few(bookies));
    findings.extend(of_missing_racks(bookies));
    findings.extend(of_rack_labels(members, bookies));
    Causes { findings, blocked_logs: blocked.logs, unavailable: unavailable.ledgers }
}

/// Warns if the cluster knows too few bookies for a ledger with the default replication, even if all of them ran. A
/// small cluster that has ledgers is taken as intended.
fn of_too_few(bookies: &Bookies) -> Option<Finding> {
    let ensemble = Replication::DEFAULT.ensemble();
    match bookies.iter().len() {
        0 => {
            let text = "the cluster has no bookies: run `inkfast start bookie`; if it had some, check that this is \
                        the right metastore, and see \"Disaster recovery\" in the manual";
            Some(Finding::warning(Code::NoBookies, text.to_owned()))
        }
        count if count < ensemble && bookies.iter().all(|bookie| bookie.ledger_count() == 0) => {
            let text = format!(
                "the cluster has only {}, and the default replication needs {ensemble}: start more bookies, and see \
                 the logs of those that have not registered",
                counted(count, "bookie")
            );
            Some(Finding::warning(Code::TooFewBookies, text))
        }
        _ => None,
    }
}

/// Returns why a bookie that responds is unhealthy, apart from its incomplete replicas.
fn of_faults(bookie: &Bookie) -> Vec<Finding> {
    if bookie.is_down() {
        return Vec::new();
    }

    let registration = &bookie.entry.registration;
    let name = bookie.name();

    // The registration and the probe may report the same problem, which the set lists once.
    let reported: BTreeSet<_> = registration.warnings.iter().chain(&bookie.faults).collect();
    let mut findings = Vec::new();
    for problem in reported {
        let text = format!("bookie {name}: {problem}");
        findings.push(Finding::unhealthy(Code::BookieFault, text));
    }

    // We report the read-only state only if neither another problem nor an operator explains it.
    if let Some(reason) = &registration.read_only
        && findings.is_empty()
        && !bookie.entry.is_withdrawn()
    {
        let text = format!("bookie {name} is read-only: {reason}");
        findings.push(Finding::unhealthy(Code::BookieReadOnly, text));
    }

    // If the bookie has incomplete replicas, the finding about those already covers the refill.
    if bookie.is_refilling && bookie.incomplete.is_empty() {
        let text =
            format!("bookie {name} is still refilling a data directory: wait for it to finish");
        findings.push(Finding::unhealthy(Code::BookieRefilling, text));
    }
    findings
}

/// Names the bookies whose probes have waited for the metastore in vain.
fn of_slow_metastore(bookies: &Bookies) -> Option<Finding> {
    let waiting = bookies.iter().filter(|bookie| bookie.awaits_metastore && !bookie.is_down());
    let names = Vec::from_iter(waiting.map(Bookie::name));
    if names.is_empty() {
        return None;
    }
    let text = format!(
        "{} getting no timely response from the metastore: if this persists, check the members' load and disks, \
         and the network",
        subject("bookie", &names)
    );
    Some(Finding::unhealthy(Code::MetastoreSlow, text))
}

/// Returns what is wrong with a bookie's certificate, such as its expiry. Only a current registration tells that.
fn of_certificate(bookie: &Bookie, now_ms: u64) -> Vec<Finding> {
    let Some(registration) = bookie.registration() else { return Vec::new() };
    let Some(ends_at_ms) = registration.certificate_ends_at_ms else { return Vec::new() };
    let state = CertificateState {
        ends_at_ms,
        renew_at_ms: registration.certificate_renew_at_ms,
        rejected: registration.certificate_rejected.clone(),
    };
    Finding::of_certificate(&format!("bookie {}", bookie.name()), &state, now_ms)
}

/// Reports a bookie whose address another one has taken, until it is decommissioned.
fn of_replacement(bookie: &Bookie) -> Option<Finding> {
    if bookie.absence() != Some(Absence::Replaced) {
        return None;
    }

    let id = bookie.id;
    let cause = format!("bookie {id} was replaced by another one at {}", bookie.name());
    let advice = format!(
        "run `{command}`, or start it at another address",
        command = CommandLine::new("bookie decommission").arg(id)
    );
    Some(match bookie.ledgers.len() {
        0 => Finding::warning(Code::BookieReplaced, format!("{cause}: {advice}")),
        count => {
            let ledgers = counted(count, "under-replicated ledger");
            let text = format!("{cause}, and has {ledgers}: {advice}");
            Finding::unhealthy(Code::BookieReplaced, text)
        }
    })
}

/// Warns of the running bookies without a rack, if others of their group have one. They may have lost their `--rack`.
fn of_missing_racks(bookies: &Bookies) -> Option<Finding> {
    let registrations_with_rack =
        bookies.in_use().map(|it| &it.entry.registration).filter(|it| it.rack.is_some());
    let groups_with_racks = BTreeSet::from_iter(registrations_with_rack.map(|it| &it.group));

    let lacks_rack = |bookie: &&Bookie| {
        let Some(registration) = bookie.registration() else { return false };
        registration.rack.is_none() && groups_with_racks.contains(&registration.group)
    };
    let names = Vec::from_iter(bookies.iter().filter(lacks_rack).map(Bookie::name));
    (!names.is_empty()).then(|| {
        let text = format!(
            "{} without a rack, unlike the others, so replicas may share one: restart each with --rack",
            subject("bookie", &names)
        );
        Finding::warning(Code::RackMissing, text)
    })
}

/// Warns of labels that differ only in case, because replicas in these racks may fail together.
fn of_rack_labels(members: &Members, bookies: &Bookies) -> impl Iterator<Item = Finding> {
    let reports = members.all.iter().filter_map(|member| member.report.as_ref().ok());
    let member_labels = reports.filter_map(|report| rack_label(report.rack.as_ref()?));
    let bookie_labels =
        bookies.in_use().filter_map(|bookie| bookie.entry.registration.rack.clone());

    // For example, the key `east` may have the spellings `East` and `east`.
    let mut spellings = BTreeMap::<_, BTreeSet<_>>::new();
    for label in bookie_labels.chain(member_labels) {
        spellings.entry(label.to_lowercase()).or_default().insert(label);
    }

    spellings.into_values().filter(|labels| labels.len() > 1).map(|labels| {
        let text = format!(
            "the rack labels {} differ only in case, and count as different racks: if they are one rack, \
             restart its daemons with the same --rack",
            Vec::from_iter(labels).join(", ")
        );
        Finding::warning(Code::RackLabelsDiffer, text)
    })
}
