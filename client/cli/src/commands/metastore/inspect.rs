//! `inkfast metastore backup --inspect`: what a backup contains.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use inkfast::{LogOptions, Retention};
use inkfast_catalog::backup::{Backup as Settings, SavedLog};
use inkfast_catalog::guard::describe_acl;
use inkfast_control::metastore_recovery::InForce;
use serde::Serialize;

use super::sources::{Backup, Sources, best_of};
use super::unreadable::check_superseded;
use crate::commands::log::properties::PROPERTY_LABEL;
use crate::error::CommandError;
use crate::output::{Output, date, escaped};
use crate::views::key_values::KeyValuesView;
use crate::views::log_options::OptionsView;
use crate::views::policy::PolicyView;

/// The contents of a backup. The field names are part of the JSON output.
#[derive(Serialize)]
struct BackupView {
    file: String,
    cluster: String,
    revision: u64,
    /// When the newest segment or bookie was created. The backup is not older than that.
    last_change_ms: u64,
    /// The last addresses of each bookie, by its id.
    bookies: BTreeMap<String, Vec<String>>,
    /// The permissions of each client that has an ACL.
    access: BTreeMap<String, String>,
    logs: Vec<LogView>,
}

#[derive(Serialize)]
struct LogView {
    log: String,
    first: u64,
    /// The position after the last record of the closed segments. The metastore does not know later records.
    known_end: u64,
    segments: usize,
    sealed: bool,
    /// Null if the log has no stored options.
    options: Option<OptionsView>,
    retention: Option<PolicyView>,
    /// The positions of the consumers.
    cursors: BTreeMap<String, u64>,
    properties: KeyValuesView,
}

/// Verifies and prints a backup, the newest one in a directory, or the directory of a stopped member.
pub(super) async fn run(source: PathBuf, output: &Output) -> Result<(), CommandError> {
    let no_backup =
        || CommandError::Failed(format!("no backup in {} can be read", source.display()));
    // Only a recovery needs the summaries that `best_of` collects.
    let mut unused_summaries = Vec::new();
    let Sources { best, unreadable } = best_of(vec![source.clone()], &mut unused_summaries).await?;
    check_superseded(&unreadable, best.as_ref().map(Backup::as_chosen))?;
    let backup = best.ok_or_else(no_backup)?;

    let Settings { time_ms, logs, .. } = backup.settings()?;
    let Backup { path, summary, snapshot, .. } = backup;
    let acls = InForce::of(&snapshot).access.into_iter();
    let view = BackupView {
        file: path.display().to_string(),
        cluster: summary.cluster.to_string(),
        revision: summary.revision.get(),
        last_change_ms: time_ms,
        bookies: snapshot.addresses().map(|(id, addresses)| (id.to_string(), addresses)).collect(),
        access: acls
            .map(|(client, acl)| (client.clone(), describe_acl(&client, Some(acl))))
            .collect(),
        logs: logs
            .into_iter()
            .map(|(name, log)| LogView::new(name, log))
            .collect::<Result<_, _>>()?,
    };
    Ok(output.print(&view)?)
}

impl LogView {
    fn new(name: String, log: SavedLog) -> Result<Self, inkfast::Error> {
        let options = log.options.as_ref().and_then(LogOptions::of_stored);
        Ok(Self {
            log: name,
            first: log.metadata.first(),
            known_end: log.end(),
            segments: log.metadata.segments.len(),
            sealed: log.metadata.sealed,
            options: options.map(|options| OptionsView::new(&options, log.last.as_ref())),
            retention: PolicyView::of(Retention::of_message(&log.policy())?),
            properties: KeyValuesView::new(log.properties()),
            cursors: log.cursors,
        })
    }
}

impl fmt::Display for BackupView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "backup         {}", self.file)?;
        writeln!(f, "cluster        {}, revision {}", self.cluster, self.revision)?;
        // The creation of the newest segment or bookie is a lower bound for the backup's time. It is 0 without any.
        match self.last_change_ms {
            0 => write!(f, "taken          before the first bookie was started")?,
            time_ms => write!(f, "taken          after {} UTC", date(time_ms))?,
        }
        for (id, addresses) in &self.bookies {
            write!(f, "\nbookie         {} {id}", addresses.join(","))?;
        }
        for (client, acl) in &self.access {
            write!(f, "\nACL            {client}: {acl}")?;
        }
        for log in &self.logs {
            write!(f, "\n\n{log}")?;
        }
        Ok(())
    }
}

impl fmt::Display for LogView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { log, first, known_end, segments, .. } = self;
        writeln!(f, "log            {log}{}", if self.sealed { ", sealed" } else { "" })?;
        writeln!(f, "positions      from {first}, next {known_end} or later")?;
        write!(f, "segments       {segments}")?;
        if let Some(options) = &self.options {
            write!(f, "\n{options}")?;
        }
        if let Some(policy) = &self.retention {
            write!(f, "\nretention      {policy}")?;
        }
        for (cursor, position) in &self.cursors {
            write!(f, "\ncursor         {} at {position}", escaped(cursor))?;
        }
        // Each property begins its own line.
        write!(f, "{}", self.properties.lines(PROPERTY_LABEL))
    }
}
