//! `inkfast archive restore`.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use inkfast::internal::Origin;
use inkfast::{Client, Error};
use inkfast_archive::Archive;
use inkfast_archive::internal::{Lineage, Restore, RestorePlan, UsedIds};
use inkfast_text::shell::CommandLine;
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::period::{PeriodArgs, start_in_origins};
use super::{HistoryArgs, UrlArg, with_advice};
use crate::commands::ReplicationArgs;
use crate::commands::start::StopSignals;
use crate::config::{self, User};
use crate::error::CommandError;
use crate::input::typed_arguments;
use crate::output::{Output, Progress, exact_date, note, to_unix_ms};
use crate::times::advice_on_split_time;

mod all;
mod namesakes;
mod replace;

/// How long an interrupted restore may take to finish a change of its log, and then to unlock it.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("planned").args(["all", "replace"]))]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    archive: UrlArg,
    /// The name of the log. With --all, any number of names, or of prefixes that end with *
    #[arg(value_name = "NAME", required_unless_present = "all")]
    names: Vec<String>,
    /// Replaces an existing log, and keeps its settings
    ///
    /// Without --until or --before, the trimmed records come back. With one, the later records give way to a gap. To
    /// undo it, repeat it with the old log's --id, and with its first position as --from.
    #[arg(long, conflicts_with_all = ["target", "no_gap", "settings"])]
    replace: bool,
    /// Skips the confirmation prompt of --replace
    #[arg(long, requires = "replace")]
    yes: bool,
    /// Restores the newest log of each name, unless the cluster has it
    #[arg(long, conflicts_with_all = ["target", "from", "since", "no_gap"])]
    all: bool,
    /// Takes ACLs and the logs' settings from a backup of the metastore
    ///
    /// Of a directory, it takes the newest backup, and prefers those of an earlier cluster. Logs that were deleted
    /// before the backup are not restored.
    #[arg(long, value_name = "BACKUP", requires = "all")]
    settings: Option<PathBuf>,
    /// Restores without a backup: deleted logs come back, and no ACLs, options, seals, cursors or policies do
    #[arg(long, requires = "all", conflicts_with = "settings", hide_short_help = true)]
    no_settings: bool,
    /// Begins each log at its first position in the backup
    ///
    /// This is safe if the backup is older than the last restored record.
    #[arg(long, requires = "settings", hide_short_help = true)]
    trims_from_backup: bool,
    /// Restores from an archive that cannot be written. A second restore can then confirm the same positions again
    #[arg(long, conflicts_with = "replace", hide_short_help = true)]
    read_only_archive: bool,
    /// Prints what --all or --replace would do, and changes nothing
    #[arg(long, requires = "planned")]
    dry_run: bool,
    #[command(flatten)]
    history: HistoryArgs,
    /// The name of the new log [default: the name in the archive]
    #[arg(long = "as", value_name = "NAME")]
    target: Option<String>,
    /// The first position to restore [default: the oldest archived record]
    #[arg(long, value_name = "N", conflicts_with = "since")]
    #[arg(help_heading = "Range")]
    from: Option<u64>,
    /// The first position not to restore [default: the end of the archive]
    #[arg(long, value_name = "M", conflicts_with = "until")]
    #[arg(help_heading = "Range")]
    before: Option<u64>,
    #[command(flatten)]
    period: PeriodArgs,
    /// Leaves no gap after the restored records
    ///
    /// The next writer may then reuse positions of the original log.
    #[arg(long, hide_short_help = true)]
    no_gap: bool,
    #[command(flatten)]
    replication: Option<ReplicationArgs>,
    #[command(flatten)]
    output: Output,
}

/// The restored log. The field names are part of the JSON output.
#[derive(Serialize)]
struct RestoreView {
    log: String,
    first: u64,
    /// The position after the last record.
    next: u64,
    records: u64,
    /// The original Unix time of the last record in milliseconds. Null if it could not be read.
    until_ms: Option<u64>,
    /// Whether the next writer leaves a gap.
    gap: bool,
    /// The position at which the log continues after that gap.
    continues_at: Option<u64>,
    /// Where the archive continues, if the restore has ended at a hole.
    hole_end: Option<u64>,
}

/// What the archive shows before a single restore begins.
struct Prepared {
    plan: RestorePlan,
    /// The position before which `--before` or `--until` ends the restore, if either was given.
    before: Option<u64>,
    /// The original time of the plan's last record.
    last_time: Option<SystemTime>,
    used_ids: UsedIds,
}

impl RestoreArgs {
    pub(super) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        // The parser takes the further words of an unquoted time for names. A log may really have such a name, so this
        // is an error only where the names would be refused anyway.
        if self.period.is_given()
            && let Some(advice) = advice_on_split_time(&typed_arguments())
        {
            if !self.all && self.names.len() > 1 {
                return Err(CommandError::Usage(advice));
            }
            note(format_args!("warning: {advice}"));
        }

        if self.all {
            return self.restore_all(config).await;
        }
        match &self.names[..] {
            [name] if self.replace => self.replace(name, config).await,
            [name] => self.restore_one(name, config).await,
            _ if self.replace => Err(CommandError::Usage("--replace takes one log".to_owned())),
            _ => Err(CommandError::Usage("pass --all to restore several logs".to_owned())),
        }
    }

    fn open_archive(&self) -> Result<Archive, CommandError> {
        let archive = self.archive.open()?;
        Ok(if self.read_only_archive { archive.read_only() } else { archive })
    }

    /// Restores the archived log named `source`. The new log is locked against writers until it is complete. After a
    /// signal or an error, this tries to unlock it, unless a fence shows that another process controls it now.
    async fn restore_one(&self, source: &str, config: Option<&Path>) -> Result<(), CommandError> {
        let options = self.replication.as_ref().map(ReplicationArgs::log_options).transpose()?;
        let archive = self.open_archive()?;
        let name = self.target.as_deref().unwrap_or(source);
        let Prepared { plan, before, last_time, used_ids } =
            self.plan(&archive, source, name).await?;
        let Range { start: first, end: next } = plan.positions();
        let records = plan.records();
        let hole_end = plan.hole_end;

        let client = config::connect(User::Admin, config).await?;
        let log = client.log(name).with_options(options.unwrap_or_default());
        if let Some(warning) = used_ids.raise_epochs(&client).await? {
            note(format_args!("warning: {warning}"));
        }
        let mut signals = StopSignals::new()?;
        let Some(mut restore) = Restore::begin(&client, &archive, log, plan, None).await? else {
            return Err(name_taken_error(&client, name).await?);
        };
        let last_hole_end = warn_of_hole(&restore.plan, name, before);

        match run_until_signal(&mut restore, &archive, &mut signals).await {
            Ok(true) => {}
            // A signal has stopped the restore before it was complete.
            Ok(false) => {
                let advice = unlock(&mut restore).await;
                return Err(CommandError::Interrupted(format!("interrupted; {advice}")));
            }
            Err(Error::Fenced(_)) => {
                return Err(CommandError::Failed(format!(
                    "fenced: another process has continued the restore of log {name}, taken the log over or \
                     deleted it; `{command}` has its state",
                    command = CommandLine::new("log show").arg(name)
                )));
            }
            Err(error) => {
                let hint = match error {
                    Error::Invalid(_) => "; --before and --from can avoid an unusable object",
                    _ => "",
                };
                let advice = unlock(&mut restore).await;
                return Err(CommandError::Failed(format!("{error}; {advice}{hint}")));
            }
        }

        self.output.print(&RestoreView {
            log: name.to_owned(),
            first,
            next,
            records,
            until_ms: last_time.map(to_unix_ms),
            gap: !self.no_gap,
            continues_at: continues_at(&client, name, next).await,
            hole_end,
        })?;
        check_end(next, hole_end.zip(last_hole_end), before)
    }

    /// Plans the restore of the archived log named `source` under the name `target`.
    async fn plan(
        &self,
        archive: &Archive,
        source: &str,
        target: &str,
    ) -> Result<Prepared, CommandError> {
        let needs_full_listing = true;
        let (lineage, log) = self.history.choose(archive, source, needs_full_listing).await?;
        let branch = self.history.branch();
        let (since, until) = self.period.positions(archive, &lineage, &log, branch).await?;
        let before = self.before.or(until);
        let from = self.from.or(since).or_else(|| start_in_origins(&lineage, &log, branch, before));

        let mut plan =
            RestorePlan::new(&lineage, &log, branch, (from, before)).map_err(with_advice)?;
        plan.avoid(archive.noted_position(source).await?);
        let mut used_ids = lineage.used_ids();
        if target != source {
            // The next writer also avoids the positions of the archived logs that have had the new name.
            let namesakes = archive.logs(target).await?;
            let namesakes = Lineage::read(archive, &namesakes).await?;
            plan.avoid(namesakes.used_end());
            plan.avoid(archive.noted_position(target).await?);
            used_ids.merge(namesakes.used_ids());
        }
        if self.no_gap {
            plan.leave_no_gap();
        }
        let last_time = lineage.time_at(archive, (&log, branch), plan.positions().end - 1).await?;
        Ok(Prepared { plan, before, last_time, used_ids })
    }
}

/// Builds the error for a restore whose name belongs to a complete log, and returns it in `Ok`. `Err` means that the
/// lookup of that log has failed.
async fn name_taken_error(client: &Client, name: &str) -> Result<CommandError, Error> {
    // Only a log that was restored from an archive has an origin.
    let origin = match client.catalog().log(name).await? {
        Some(existing) => client.log(name).origin(existing.value.id).await?,
        None => None,
    };
    Ok(CommandError::Failed(match origin {
        Some(Origin { end, .. }) => format!(
            "log {name} exists: it was restored already, up to position {end}; to restore it again, pass --replace, \
             or choose another name with --as"
        ),
        None => format!(
            "log {name} exists: pass --replace to take it back, or choose another name with --as"
        ),
    }))
}

/// Tries to unlock an incomplete log, so that writers can take it over. Returns advice for the user, which also reports
/// a failure to unlock it.
async fn unlock(restore: &mut Restore) -> String {
    let unlocked = timeout(ABANDON_TIMEOUT, restore.unlock()).await;
    let timed_out = |_| Err(Error::TimedOut { what: "unlocking it".to_owned() });
    let log = restore.name();
    let advice = format!("log {log} is incomplete: repeat the command to continue, or delete it");
    match unlocked.unwrap_or_else(timed_out) {
        Ok(()) => format!(
            "{advice}; a takeover ends the restore, and leaves a gap; if a reader has skipped that gap, delete the log first"
        ),
        Err(error) => format!("{advice}; it may accept no writer until then ({error})"),
    }
}

/// Warns if the restore will end at a hole, and then returns the position after the last hole that ends before
/// `before`. For example, if the archive has 0..10, 20..30 and 40..50, the plan covers 0..10, and this returns 40.
fn warn_of_hole(plan: &RestorePlan, name: &str, before: Option<u64>) -> Option<u64> {
    let Range { start: first, end: next } = plan.positions();
    let last_hole_end =
        plan.after_last_hole(before).filter(|last_hole_end| next < *last_hole_end)?;
    note(format_args!(
        "warning: the archive has a hole at position {next}, so this restores only positions {first} to {}; for the \
         newest records, press Ctrl-C, delete log {name}, and repeat the command with --from {last_hole_end}",
        next - 1
    ));
    Some(last_hole_end)
}

/// Runs a restore, and returns whether it is complete. After a signal, the restore gets a short time to finish its
/// current change of the log.
async fn run_until_signal(
    restore: &mut Restore,
    archive: &Archive,
    signals: &mut StopSignals,
) -> Result<bool, Error> {
    let progress = Progress::bar("restoring records");
    let total_records = restore.plan.records();
    let show_progress = |done| show(&progress, done, total_records);

    let (stop, stopped) = oneshot::channel::<()>();
    let abandon = async {
        signals.received().await;
        // This resolves `stopped`, which asks the restore to stop.
        drop(stop);
        sleep(ABANDON_TIMEOUT).await;
    };
    tokio::select! {
        is_complete = restore.run(archive, show_progress, stopped) => is_complete,
        () = abandon => Ok(false),
    }
}

/// Returns the position after the gap that follows a log's restored records, which end at `end`. The restore has
/// succeeded, so a failure is only a warning.
async fn continues_at(client: &Client, name: &str, end: u64) -> Option<u64> {
    match client.log(name).gap_end().await {
        Ok(gap_end) => gap_end.filter(|gap_end| *gap_end > end),
        Err(error) => {
            let command = CommandLine::new("log gap").arg(name);
            note(format_args!("warning: {error}; `{command}` prints where the log continues"));
            None
        }
    }
}

fn continuation(log: &str, position: u64) -> String {
    format!("log {log} continues at position {position}, after a gap")
}

fn show(progress: &Progress, done: u64, total: u64) {
    let done = usize::try_from(done).unwrap_or(usize::MAX);
    let total = usize::try_from(total).unwrap_or(usize::MAX);
    progress.set(done, total);
}

/// Fails if the restore has ended at a hole, and warns if the archive ends before `--before`.
///
/// `next` is the position after the last restored record. `hole_ends` is set if a hole begins there, and has the
/// positions after that hole and after the last one.
fn check_end(
    next: u64,
    hole_ends: Option<(u64, u64)>,
    before: Option<u64>,
) -> Result<(), CommandError> {
    if let Some((hole_end, last_hole_end)) = hole_ends {
        return Err(CommandError::Failed(format!(
            "the restore has ended at a hole, and the archive continues at position {hole_end}; for the newest \
             records, delete the log and repeat the command with --from {last_hole_end}, or pass --as too, \
             to get them as another log"
        )));
    }
    if before.is_some_and(|before| next < before) {
        note(format_args!(
            "warning: the archive has no records from position {next} up to --before"
        ));
    }
    Ok(())
}

impl fmt::Display for RestoreView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { log, first, next, .. } = self;
        let records = crate::output::records(self.records);
        write!(f, "log {log} restored: {records}, at positions {first} to {}", next - 1)?;
        if let Some(until_ms) = self.until_ms {
            let time = exact_date(UNIX_EPOCH + Duration::from_millis(until_ms));
            write!(f, "\nthe last record was written at {time}")?;
        }
        if self.gap {
            write!(f, "\nthe next writer leaves a gap, and reads report it at position {next}")?;
        }
        if let Some(position) = self.continues_at {
            write!(f, "\n{}", continuation(log, position))?;
        }
        Ok(())
    }
}
