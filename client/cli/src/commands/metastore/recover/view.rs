//! What a recovery has found, as text.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use inkfast_catalog::guard::{describe_acl, describe_limits};
use inkfast_control::metastore_recovery::{InForce, LOST_AND_FOUND, Prepared, Report};
use inkfast_control::text::REVIEW;
use inkfast_text::shell::CommandLine;

use crate::error::CommandError;
use crate::output::{note, print_line};

/// How many names a line lists.
const LISTED_MAX: usize = 20;

const JOIN_STEP: &str = "Start the other members with empty directories and --join. Never start an old directory again.";

/// Prints what a recovery has found: warnings, the source of its metadata, and the affected bookies, logs and ledgers.
pub(super) fn print_prepared(
    prepared: &Prepared,
    backup: Option<&Path>,
) -> Result<(), CommandError> {
    let report = prepared.plan.report();
    warn_of_failures(&prepared.failures);
    if prepared.has_foreign_source {
        note(format_args!(
            "warning: a source has changes that were rolled back or never committed, and these are dropped: check \
             the access rules and policies below"
        ));
    }

    match (&prepared.mirror, backup) {
        (Some(bookie), _) => print_line(format_args!("metadata: the mirror on bookie {bookie}"))?,
        (None, Some(backup)) => {
            print_line(format_args!("metadata: the backup {}", backup.display()))?
        }
        (None, None) => {
            print_line("metadata: none; access rules, policies and cursors are unknown")?
        }
    }

    // A bookie is shown by its last address, or by its id if that is unknown.
    let unsure_bookies = report
        .unsure_bookies
        .iter()
        .map(|(id, address)| address.clone().unwrap_or_else(|| id.to_string()));
    print_list("bookies that are down or have lost entries", unsure_bookies)?;
    print_list(
        "bookies that have followed another history, whose changes are dropped",
        &report.foreign_bookies,
    )?;
    print_list("logs rolled forward", &report.rolled_forward)?;
    print_list("logs that the metadata did not know", &report.new_logs)?;
    print_list("ledgers whose deletion was completed", &report.deleted_ledgers)?;
    print_list("ledgers that no bookie stores any more", &report.vanished_ledgers)?;
    print_list("logs with a possible gap", &report.gaps)?;
    // The readers of these ledgers get only a warning, so the operator needs all of them.
    print_up_to(usize::MAX, "ledgers that may lose confirmed entries", &report.uncertain_ledgers)?;
    print_list(
        "ledgers that cannot be rebuilt, because all their original bookies are lost",
        &report.unknown_ledgers,
    )?;
    print_list(
        &format!("segments without a log, now in namespace {LOST_AND_FOUND}"),
        &report.orphans,
    )?;
    print_list(
        "ACLs to review, because they were different before the restore that is undone",
        &report.changed_acls,
    )?;
    print_in_force(&report.in_force)
}

/// Says why each bookie has not responded. `failures` has the reasons by address.
pub(super) fn warn_of_failures(failures: &BTreeMap<String, String>) {
    for (address, why) in failures {
        note(format_args!("warning: bookie {address} does not respond: {why}"));
    }
}

/// Prints what a recovery from a backup alone loses, and the rules that it puts in force.
pub(super) fn print_backup_alone(backup: &Path, in_force: &InForce) -> Result<(), CommandError> {
    note(
        "warning: no bookie responds, so all changes after the backup are lost: newer ledgers and segments are \
         missing, every log gets a gap, and the writer of a newer log starts again at position 0",
    );
    print_line(format_args!("metadata: the backup {}", backup.display()))?;
    print_in_force(in_force)
}

fn print_in_force(InForce { access, policies }: &InForce) -> Result<(), CommandError> {
    if access.is_empty() {
        print_line("access rules: none, so every client may use every log")?;
    }
    for (client, acl) in access {
        let acl = describe_acl(client, Some(acl.clone()));
        print_line(format_args!("ACL of client {client}: {acl}"))?;
    }
    print_list(
        "retention policies",
        policies.iter().map(|it| format!("{} ({})", it.log, describe_limits(it))),
    )
}

/// Prints the conclusion of a dry run that would succeed.
pub(super) fn print_dry_run(report: &Report) -> Result<(), CommandError> {
    let is_lossless =
        report.gaps.is_empty() && report.unknown_ledgers.is_empty() && !report.risks_loss();
    let outcome = if is_lossless {
        "a recovery would bring back every confirmed record, without a gap"
    } else {
        "a recovery would succeed, with the gaps and losses that are listed above"
    };
    Ok(print_line(format_args!("this was a dry run, and nothing was changed: {outcome}"))?)
}

/// Prints what is left to do after a recovery.
pub(super) fn print_steps(dir: &Path, report: &Report) -> Result<(), CommandError> {
    // A bookie is unsure if it has not responded, or has lost entries.
    let bookies_step = match report.unsure_count {
        0 => "Run `inkfast status --wait 10m`. The bookies need no restart.",
        _ => {
            "Start each bookie that is down; if its disk is lost, see \"Disaster recovery\" in the manual. Then run \
             `inkfast status --wait 10m`."
        }
    };
    let logs_step = if report.gaps.is_empty() {
        "Let the applications take over their logs, and open their consumers again."
    } else {
        "Let the applications take over their logs, and open their consumers again. `inkfast log gap NAME` prints \
         where a log continues after its gap."
    };
    let steps = [
        bookies_step,
        JOIN_STEP,
        logs_step,
        "The writers of plain ledgers are fenced too: let them call `recover_ledger`, and continue in new ledgers.",
    ];
    print_next_steps(dir, &steps, &report.in_force)
}

/// Prints what is left to do after a recovery from a backup alone.
pub(super) fn print_steps_without_bookies(
    dir: &Path,
    in_force: &InForce,
) -> Result<(), CommandError> {
    let steps = [
        JOIN_STEP,
        "If any bookie still has its disk, start it, stop the members, and repeat the recovery into another directory \
         before a log is taken over. That brings back the later changes. Never restore this backup alone a second time \
         after a takeover: both would continue each log at the same position.",
        "Decommission the bookies that are lost. Until each bookie has registered or is decommissioned, no log can be \
         taken over. Until all are decommissioned or the recovery is repeated, none can be created. \"Disaster recovery\" in the manual says how to give up their entries.",
    ];
    print_next_steps(dir, &steps, in_force)
}

/// Prints a numbered list: the start of the new member in `dir`, then `other_steps`, and then the review of retention.
fn print_next_steps(
    dir: &Path,
    other_steps: &[&str],
    in_force: &InForce,
) -> Result<(), CommandError> {
    let start_command = CommandLine::new("start metastore").option("--dir", dir.display());
    let mut steps =
        vec![format!("Start the new member at the address of an old one: `{start_command} ...`")];
    steps.extend(other_steps.iter().map(ToString::to_string));
    if !in_force.policies.is_empty() {
        steps.push(format!("Retention is paused: {REVIEW}."));
    }

    print_line("\nnext steps:")?;
    for (index, step) in steps.iter().enumerate() {
        print_line(format_args!("{}. {step}", index + 1))?;
    }
    Ok(())
}

/// Prints a line such as `title (2): a, b`, with at most `LISTED_MAX` of the items. Prints nothing if there are none.
fn print_list(
    title: &str,
    items: impl IntoIterator<Item = impl Display>,
) -> Result<(), CommandError> {
    print_up_to(LISTED_MAX, title, items)
}

fn print_up_to(
    listed_max: usize,
    title: &str,
    items: impl IntoIterator<Item = impl Display>,
) -> Result<(), CommandError> {
    let mut remaining = items.into_iter();
    let listed: Vec<_> = remaining.by_ref().take(listed_max).map(|item| item.to_string()).collect();
    let count = listed.len() + remaining.count();
    if count > 0 {
        let names = listed.join(", ");
        let more = if count > listed_max { ", ..." } else { "" };
        print_line(format_args!("{title} ({count}): {names}{more}"))?;
    }
    Ok(())
}
