//! Golden scripts: the decisions of the control plane, as recorded input and output. The name of a script states the
//! behaviour that it shows. `UPDATE_GOLDENFILES=1` records the output again.
//!
//! The commands of [`cluster`] describe a cluster. Those here print a decision about it.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use goldenscript::{Command, Context};
use inkfast_catalog::moves::{Intent, Intents, Move, Outcome};
use inkfast_catalog::retention::LogRetention;
use inkfast_protocol::messages::FenceStatus;
use inkfast_protocol::replica::Progress;
use inkfast_protocol::{BookieId, EntryId};
use test_each_file::test_each_path;
use tokio::time::Instant;

use crate::audit::ReportedLedger;
use crate::health::causes::{self, Causes, Scanned};
use crate::health::{Finding, losses, stop};
use crate::metastore_recovery::fate::{self, Evidence};
use crate::placement::Due;
use crate::planner::plans::{self, Targets};
use crate::repair::due::{FailedTargets, Leaving, Outages, sort_by_urgency, urgency};
use crate::retention::decision::{self, LogState};
use crate::topology::Topology;
use crate::withdrawal::Assessment;
use crate::writers::{self, Report};

use cluster::{Cluster, first, option, positional};

mod cluster;

test_each_path! { in "./bookie/control/testscripts" as control_does => run }

fn run(script: &Path) {
    fastrand::seed(0);
    let mut runner =
        Runner { cluster: Cluster::default(), outages: Outages::default(), now: Instant::now() };
    goldenscript::run(&mut runner, script).unwrap();
}

struct Runner {
    cluster: Cluster,
    outages: Outages,
    now: Instant,
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let lines = match command.name.as_str() {
            "status" => self.status(command),
            "blocked" => self.blocked(),
            "losses" => self.losses(command),
            "can-stop" => self.can_stop(command),
            "shown-writer" => self.shown_writer(command),
            "withdraw" => self.withdraw(command),
            "repairs" => self.repairs(command),
            "corrections" => self.corrections(),
            "housekeeping" => self.housekeeping(command),
            "writer" => self.writer(command),
            "fates" => fates(),
            _ => return self.cluster.change(command).map(|()| String::new()),
        };
        Ok(self.cluster.with_names(&lines.join("\n")))
    }
}

impl Runner {
    /// `status [now=MS]`
    fn status(&self, command: &Command) -> Vec<String> {
        let findings = self.causes(option(command, "now").unwrap_or(0)).findings;
        let line = |it: Finding| format!("{:?} {}: {}", it.severity, it.code.name(), it.text);
        or("healthy", findings.into_iter().map(line).collect())
    }

    /// `blocked`: the logs that could not be taken over.
    fn blocked(&self) -> Vec<String> {
        or("none", self.causes(0).blocked_logs.into_keys().collect())
    }

    fn causes(&self, now_ms: u64) -> Causes {
        let cluster = &self.cluster;
        let unreadable = &cluster.unreadable();
        let scanned = Scanned { logs: &cluster.logs(), open: &cluster.open(), unreadable };
        causes::find(&cluster.members, &cluster.bookies(), scanned, now_ms)
    }

    /// `losses REPORT...`: judges the newest ledger by a report from each place. A report is `silent`, or has a letter for
    /// each entry: `x` if it is stored, `o` if it is missing, and `u` if it is stored, but not compared yet.
    fn losses(&self, command: &Command) -> Vec<String> {
        let metadata = self.cluster.ledgers.last().unwrap().clone();
        let entry = |index: usize| EntryId::new(index as u64);
        let mut progress = BTreeMap::new();
        for (id, report) in metadata.last_fragment().ensemble.iter().zip(positional(command)) {
            if report != "silent" {
                let reported = Progress {
                    complete_below: report.find(['o', 'u']).map_or(EntryId::MAX, entry),
                    is_missing: report.trim_start_matches('x').starts_with('o'),
                    last: report.rfind(['x', 'u']).map(entry),
                };
                progress.insert(*id, reported);
            }
        }
        let found = losses::find(
            &[ReportedLedger { metadata, progress, confirmed_end: EntryId::FIRST }],
            &self.cluster.bookies(),
        );
        let findings = losses::findings(&found, &self.cluster.logs());
        findings.into_iter().map(|it| format!("{}: {}", it.code.name(), it.text)).collect()
    }

    /// `can-stop BOOKIE...`
    fn can_stop(&self, command: &Command) -> Vec<String> {
        let cluster = &self.cluster;
        let stopped = positional(command).map(|name| cluster.id(name)).collect();
        let (bookies, logs) = (cluster.bookies(), cluster.logs());
        let abandoned = cluster.open().abandoned().collect();
        let found = stop::of_bookies(&bookies, &logs, &cluster.ledgers, &abandoned, &stopped);

        // The command reads only some ledgers, and must reach the same verdict.
        let in_use = cluster.ledgers.iter().flat_map(|ledger| ledger.bookies()).collect();
        let concerned = stop::concerned_bookies(&bookies.roster(), &in_use, &stopped);
        let mut read =
            Vec::from_iter(cluster.ledgers.iter().map(stop::without_application_metadata));
        read.retain(|ledger| !ledger.bookies().is_disjoint(&concerned));
        let of_read = stop::of_bookies(&bookies, &logs, &read, &abandoned, &stopped);
        assert_eq!(of_read.reasons, found.reasons);

        let warnings = found.warnings.iter().map(|warning| format!("warning: {warning}"));
        warnings.chain(or("yes", found.reasons)).collect()
    }

    /// `withdraw BOOKIE`
    fn withdraw(&self, command: &Command) -> Vec<String> {
        let cluster = &self.cluster;
        let roster = cluster.bookies().roster();
        let leaving = [cluster.id(first(command))];
        let mut assessment = Assessment::new(&roster, leaving[0], &leaving, cluster.logs());
        cluster.ledgers.iter().for_each(|ledger| assessment.observe(ledger));
        let found = assessment.finish();
        let flags = [
            (found.is_needed_for_its_rack, "needed for its rack"),
            (found.violates_rule, "violates a rule"),
        ];
        let flags =
            flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, text)| text.to_owned());
        let harms = [found.blocked, found.misplaced, found.without_target].into_iter().flatten();
        or("harmless", harms.chain(flags).collect())
    }

    /// `repairs [after=SECONDS] [returned=BOOKIE] [failures=COUNT] [urgencies]`: what each running bookie repairs, in order, after
    /// COUNT failed attempts. The watched roster does not know yet that a bookie has returned.
    fn repairs(&mut self, command: &Command) -> Vec<String> {
        self.now += Duration::from_secs(option(command, "after").unwrap_or(0));
        let watched = self.outages.on_roster(&self.cluster.bookies().roster(), self.now);
        if let Some(name) = option::<String>(command, "returned") {
            self.cluster.set("up", &name);
        }
        let bookies = self.cluster.bookies();
        let roster = bookies.roster();
        let roles = watched.confirmed_by(&roster);
        let targets = Targets::new(roster.into(), &Intents::default());
        let mut lines = Vec::new();
        let ledgers_by_bookie = bookies.iter().map(|it| (it.id, it.ledgers.to_vec())).collect();
        let listed = Leaving { ledgers_by_bookie, ..Leaving::default() };
        let metadata = |id| self.cluster.ledgers.iter().find(|it| it.ledger == id).unwrap();
        for own in &roles.running {
            let mut all_due = roles.due(*own, &listed);
            for due in &mut all_due {
                let marked = bookies.iter().filter(|it| it.incomplete.contains_key(&due.ledger));
                let marked = marked.map(|it| it.id).collect();
                due.urgency = urgency(&targets.roster, metadata(due.ledger), &marked);
            }
            sort_by_urgency(&mut all_due);
            for due in all_due {
                let id = due.ledger;
                let ledger = metadata(id);
                let (mut before, mut failed) = (Intent::default(), FailedTargets::default());
                let mut attempt = || {
                    let planned =
                        due.plan(&targets, ledger, &before, &failed.on_intent(id, &before));
                    before = planned.0.clone();
                    let failure = Some(Outcome::Failed(String::new()));
                    before.moves.iter_mut().for_each(|it| it.outcome.clone_from(&failure));
                    planned
                };
                (0..option(command, "failures").unwrap_or(0)).for_each(|_: u32| drop(attempt()));
                let planned = attempt();
                if positional(command).any(|flag| flag == "urgencies") {
                    lines.push(format!("ledger {id}: urgency {}", planned.0.urgency));
                    continue;
                }
                let plan = match planned {
                    (intent, Ok(())) => intent.moves.iter().map(describe).collect(),
                    (_, Err(error)) => vec![error.to_string()],
                };
                lines.push(format!(
                    "{own} repairs ledger {id}: {}",
                    or("awaits its recovery", plan).join(", ")
                ));
            }
        }
        or("nothing", lines)
    }

    /// `corrections`: what the bookies do about misplaced ledgers.
    fn corrections(&self) -> Vec<String> {
        let roster = self.cluster.bookies().roster();
        let topology = Topology::running(&roster);
        let targets = Targets::new(roster.into(), &Intents::default());
        let mut due = Due::default();
        for ledger in &self.cluster.ledgers {
            due.observe(&topology, ledger);
        }
        let moved =
            self.cluster.ledgers.iter().filter(|it| due.moves.contains(&it.ledger)).map(|ledger| {
                let moves: Vec<_> = plans::improve(&targets, ledger).iter().map(describe).collect();
                format!("move ledger {}: {}", ledger.ledger, moves.join(", "))
            });
        let rolled = due.rolls.iter().map(|(log, (_, why))| format!("roll log {log}: {why:?}"));
        or("nothing", moved.chain(rolled).collect())
    }

    /// `housekeeping LOG [age=SECONDS] [expired=POSITION] [roll=LEDGER] [paused] [restored] [deleting]`
    fn housekeeping(&self, command: &Command) -> Vec<String> {
        let has = |flag| positional(command).any(|it| it == flag);
        let mut log = self.cluster.log(first(command));
        log.restored = has("restored").then_some(inkfast_protocol::log::RestoreCause::UncertainEnd);
        log.deleting = has("deleting");
        let policy = option::<u64>(command, "age")
            .map(|age| LogRetention { age_ms: Some(age * 1000), ..Default::default() });
        let actions = decision::decide(LogState {
            log: &log,
            last: self.cluster.ledgers.iter().find(|it| it.ledger == log.last().ledger),
            policy: policy.as_ref(),
            roll: option(command, "roll"),
            delete_before: option(command, "expired").unwrap_or(0),
            is_paused: has("paused"),
        });
        or("nothing", actions.iter().map(|action| format!("{action:?}")).collect())
    }

    /// `writer RESPONSE...`: judges the writer of the newest ledger.
    fn writer(&self, command: &Command) -> Vec<String> {
        let reports: Vec<_> = positional(command).map(report).collect();
        vec![format!("{:?}", writers::judge(self.cluster.ledgers.last().unwrap(), &reports))]
    }

    /// `shown-writer BOOKIE=RESPONSE...`: the same for an operator. The other bookies do not respond.
    fn shown_writer(&self, command: &Command) -> Vec<String> {
        let cluster = &self.cluster;
        let report_of = |bookie| {
            let name = cluster.with_names(&BookieId::to_string(&bookie));
            option::<String>(command, name.trim_matches(['<', '>'])).as_deref().map(report)
        };
        let (ledger, roster) = (cluster.ledgers.last().unwrap(), cluster.bookies().roster());
        vec![format!("{:?}", writers::judge_for_operator(ledger, &roster, report_of))]
    }
}

fn report(response: &str) -> Report {
    let status = match response {
        "gone" => FenceStatus { has_no_writer: true, last_entry: Some(0), ..Default::default() },
        "empty" => FenceStatus { has_no_writer: true, ..Default::default() },
        "connected" => FenceStatus { has_writer: true, ..Default::default() },
        "unsure" => FenceStatus::default(),
        "timeout" => return Report::Silent,
        other => panic!("unknown response {other}"),
    };
    Report::from(&status)
}

/// `fates`: the decision of a restore for each possible combination of evidence.
fn fates() -> Vec<String> {
    const NAMES: [&str; 5] = ["mirror", "older-than-a-restore", "tombstone", "replica", "vanished"];
    let line = |bits: u8| {
        let flags = [4, 3, 2, 1, 0].map(|bit| bits >> bit & 1 == 1);
        let [is_mirror, precedes_restore, has_tombstone, may_have_replica, has_vanished] = flags;
        let evidence =
            Evidence { is_mirror, has_tombstone, precedes_restore, may_have_replica, has_vanished };
        let names: Vec<_> =
            NAMES.into_iter().zip(flags).filter(|(_, is_set)| *is_set).map(|it| it.0).collect();
        let is_possible = !has_vanished || !has_tombstone && !may_have_replica;
        is_possible.then(|| format!("{:?}: [{}]", fate::decide(evidence), names.join(" ")))
    };
    (0..32).filter_map(line).collect()
}

fn describe(Move { source, target, .. }: &Move) -> String {
    format!("{source} to {target}")
}

fn or(default: &str, lines: Vec<String>) -> Vec<String> {
    if lines.is_empty() { vec![default.to_owned()] } else { lines }
}
