//! Golden scripts: the decisions about one name, as recorded input and output. `UPDATE_GOLDENFILES=1` records the
//! output again.
//!
//! A log is a number, whose tens are its cluster, and which is also the time of its records. The backup is of cluster 1,
//! from before log 15.

use std::error::Error;
use std::path::Path;

use goldenscript::{Command, Context};
use inkfast::LogOptions;
use inkfast_catalog::Key;
use inkfast_catalog::backup::Backup;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::log::{LogMetadata, Restoring};
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, Replication, WriterId};
use test_each_file::test_each_path;
use uuid::Uuid;

use super::Selection;
use super::decision::{Decision, decide};
use super::facts::{Facts, Live, LiveSettings, Shared};
use super::namesakes::{Namesakes, passed_over};
use crate::contents::Contents;
use crate::lineage::Lineage;
use crate::lineage::tests::{Sketch, lineage, log};
use crate::trims::TrimNotes;

test_each_path! { in "./client/archive/testscripts" as restore_does => run }

fn run(script: &Path) {
    goldenscript::run(&mut Runner::default(), script).unwrap();
}

#[derive(Default)]
struct Runner {
    logs: Vec<Sketch>,
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        match command.name.as_str() {
            "reset" => self.logs.clear(),
            "log" => self.add_log(command),
            "decide" => return Ok(self.decide(command)),
            other => return Err(format!("unknown command {other}").into()),
        }
        Ok(String::new())
    }
}

impl Runner {
    /// `log id=LOG archived=RECORDS [first=POSITION] [origin=LOG link=END]`
    fn add_log(&mut self, command: &Command) {
        let id = number(command, "id").unwrap();
        let archived = number(command, "archived").unwrap();
        let origin = number(command, "origin").zip(number(command, "link"));
        let first = number(command, "first").unwrap_or(0);
        self.logs.push((id, (first, first + archived), origin));
    }

    /// `decide [backup=LOG|empty] [live=LOG [lacks=end|settings]] [cluster=N] [id=LOG] [before=POSITION]`
    ///
    /// `backup_at` and `live_at` give the position of the only segment of these logs.
    fn decide(&self, command: &Command) -> String {
        let backup_at = number(command, "backup_at").unwrap_or(0);
        let backup = text(command, "backup").map(|log| backup(log.parse().ok(), backup_at));
        let selection = Selection { id: text(command, "id"), ..Selection::default() };
        let logs = self.logs.iter().map(|(id, ..)| log(*id)).collect();
        let contents = Contents { logs, ..Contents::default() };
        let shared = Shared {
            cluster: Some(Uuid::from_u128(number(command, "cluster").unwrap_or(1).into())),
            archive: Uuid::nil(),
            contents: &contents,
            backup: backup.as_ref(),
            selection: &selection,
        };
        let lineage = lineage(&self.logs);
        let facts = Facts {
            shared,
            folders: &contents.logs,
            saved: shared.saved("log"),
            live: live(command, &lineage),
            lineage,
            notes: TrimNotes::default(),
            noted_position: 0,
            before: Ok(number(command, "before")),
        };

        let decision = match decide(&facts) {
            Ok(decision) => decision,
            Err(error) => {
                return format!("error: {}", error.to_string().split(':').next().unwrap());
            }
        };
        let line = describe(&decision);
        match passed_over(&facts, &decision) {
            None => line,
            Some(Namesakes::Saved(log)) => format!("{line}; the backup suggests {}", log.id),
            Some(Namesakes::Deleted(logs)) => {
                let ids = Vec::from_iter(logs.iter().map(|deleted| deleted.log.id));
                format!("{line}; an earlier backup may have {ids:?}")
            }
        }
    }
}

fn describe(decision: &Decision) -> String {
    let summary = match decision {
        Decision::Ignore => return "ignore".to_owned(),
        Decision::Deleted => return "deleted".to_owned(),
        Decision::Present => return "present".to_owned(),
        Decision::Lacks(what) => return format!("lacks {what}"),
        Decision::Occupied => return "occupied".to_owned(),
        Decision::Restore(job) => &job.summary,
    };
    let mut line = format!("restore {:?} of {}", summary.positions, summary.source.id);
    if summary.has_settings {
        line += ", with settings";
    }
    if summary.longer_origin.is_some() {
        line += ", shorter than its origin";
    }
    if summary.ends_too_early {
        line += ", ends too early";
    }
    line
}

fn live(command: &Command, lineage: &Lineage) -> Option<Live> {
    let identity = log(number(command, "live")?);
    let lacks = text(command, "lacks").unwrap_or_default();
    let mut metadata = metadata(identity.id, number(command, "live_at").unwrap_or(0));
    if lacks == "end" {
        metadata.restoring = Some(Restoring { end: 100, records: 100, is_locked: true });
    }
    let origin = lineage.origins(&identity).next();
    let rule = LogOptions::default().rule();
    let settings = LiveSettings { has_all_saved: lacks != "settings", has_policy: false, rule };
    Some(Live { identity, metadata, origin, settings: Some(settings) })
}

fn backup(saved: Option<u64>, first: u64) -> Backup {
    let mut snapshot = Snapshot::default();
    if let Some(id) = saved {
        snapshot
            .keys
            .insert(Key::Log("log".into()).into(), metadata(id, first).encode().unwrap().into());
    }
    let mut backup = Backup::new(log(15).cluster, 15, &snapshot).unwrap();
    backup.time_ms = 15;
    backup
}

fn metadata(id: u64, first: u64) -> LogMetadata {
    let id = LedgerId::new(id).unwrap();
    let single = Replication::new(1, 1, 1).unwrap();
    let bookies = vec![BookieId(Uuid::nil())];
    let mut log =
        LogMetadata::new(&LedgerMetadata::new(id, WriterId(Uuid::nil()), single, bookies));
    log.segments[0].first = first;
    log
}

fn text(command: &Command, key: &str) -> Option<String> {
    command.consume_args().take_key(key).map(|value| value.parse().unwrap())
}

fn number(command: &Command, key: &str) -> Option<u64> {
    text(command, key).map(|text| text.parse().unwrap())
}
