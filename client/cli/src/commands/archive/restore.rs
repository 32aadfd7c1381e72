//! `inkfast archive restore`.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use inkfast::Error;
use inkfast_archive::Archive;
use inkfast_archive::internal::{Restore, Target};
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{LogArgs, with_advice};
use crate::commands::ReplicationArgs;
use crate::commands::start::StopSignals;
use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::{Output, Progress, note};

/// How long a failed restore tries to mark its log.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    source: LogArgs,
    /// The name of the new log, which must not exist [default: that in the archive]
    #[arg(long = "as", value_name = "NAME")]
    target: Option<String>,
    /// The first position to restore [default: the oldest archived record]
    #[arg(long, value_name = "N")]
    from: Option<u64>,
    /// The first position not to restore [default: the end of the archived records]
    #[arg(long, value_name = "M")]
    before: Option<u64>,
    /// Lets the next writer continue at the next position. By default it leaves a gap, so that no position that the
    /// original log may have used gets another record
    #[arg(long)]
    no_gap: bool,
    #[command(flatten)]
    replication: ReplicationArgs,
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
    /// Whether the next writer leaves a gap.
    gap: bool,
    /// Where the archive continues, if the restore has ended at a hole.
    hole_end: Option<u64>,
}

impl RestoreArgs {
    pub(super) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        let options = self.replication.log_options()?;
        let (archive, index) = self.source.index().await?;
        let mut restore = Restore::plan(index, self.from, self.before).map_err(with_advice)?;
        for name in self.target.iter().chain([&self.source.name]) {
            restore.avoid_positions_of(&archive, name).await?;
        }
        let name = self.target.unwrap_or(self.source.name);
        let Restore { ranges, hole_end, .. } = &restore;
        let (first, next, hole_end) = (ranges[0].start, ranges[ranges.len() - 1].end, *hole_end);
        let records: u64 = ranges.iter().map(|range| range.end - range.start).sum();

        let client = config::connect(User::Admin, config).await?;
        let log = client.log(&name).with_options(options);
        let exists = || {
            CommandError::Failed(format!(
                "log {name} exists: delete it first, or choose another name with --as"
            ))
        };
        let mut signals = StopSignals::new()?;
        let writer = match log.take_over().after(None).await {
            Err(Error::Fenced(_)) => return Err(exists()),
            writer => writer?,
        };
        let newest = warn_of_hole(&restore, &name, self.before);
        let progress = Progress::bar("restoring records");
        let mut done = 0;
        let report = |count| {
            done += count;
            progress.set(done, usize::try_from(records).unwrap_or(usize::MAX));
        };
        let mut target = Target { client, log, writer };
        let advice = format!("log {name} is incomplete: delete it before you repeat the restore");
        let restored = match fill(&restore, &archive, &mut target, report, &mut signals).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(CommandError::Interrupted(format!("interrupted; {advice}"))),
            Err(error @ Error::Invalid(_)) if error.to_string().contains("is corrupt") => {
                Err(CommandError::Failed(format!(
                    "{error}; {advice}, with --before or --from to avoid that object"
                )))
            }
            Err(error) => Err(CommandError::Failed(format!("{error}; {advice}"))),
        };
        drop(progress);
        let reuse = format!("a writer of log {name} might reuse the positions of archived records");
        if restored.is_err() {
            // A writer that starts nevertheless then reuses no position.
            if !timeout(ABANDON_TIMEOUT, restore.leave_gap(&mut target))
                .await
                .is_ok_and(|it| it.is_ok())
            {
                note(format_args!("warning: {reuse}"));
            }
            return restored;
        }
        if !self.no_gap {
            let failed =
                |error| CommandError::Failed(format!("{error}; {advice}, because {reuse}"));
            restore.leave_gap(&mut target).await.map_err(failed)?;
        }
        self.output.print(&RestoreView {
            log: name,
            first,
            next,
            records,
            gap: !self.no_gap,
            hole_end,
        })?;
        check_end(next, hole_end.zip(newest), self.before)
    }
}

/// Warns if the restore will end at a hole. Returns the position after the last hole then.
fn warn_of_hole(restore: &Restore, name: &str, before: Option<u64>) -> Option<u64> {
    let (first, next) = (restore.ranges.first()?.start, restore.ranges.last()?.end);
    let newest = restore.after_last_hole(before).filter(|newest| next < *newest)?;
    note(format_args!(
        "warning: the archive has a hole at position {next}, so this restores only positions {first} to {}; for the \
         newest records, press Ctrl-C, delete log {name}, and repeat the command with --from {newest}",
        next - 1
    ));
    Some(newest)
}

/// Runs a restore. After a signal, that has a short time to finish a change of the log. Returns whether it is complete.
async fn fill(
    restore: &Restore,
    archive: &Archive,
    target: &mut Target,
    report: impl FnMut(usize),
    signals: &mut StopSignals,
) -> Result<bool, Error> {
    let (stop, stopped) = oneshot::channel::<()>();
    let abandon = async {
        signals.received().await;
        drop(stop);
        sleep(ABANDON_TIMEOUT).await;
    };
    tokio::select! {
        is_complete = restore.run(archive, target, report, stopped) => is_complete,
        () = abandon => Ok(false),
    }
}

/// Fails if the restore has ended at a hole, and warns if the archive ends before `--before`. `holes` has the ends of
/// that hole and of the last one.
fn check_end(
    next: u64,
    holes: Option<(u64, u64)>,
    before: Option<u64>,
) -> Result<(), CommandError> {
    if let Some((end, newest)) = holes {
        return Err(CommandError::Failed(format!(
            "the restore has ended at a hole, and the archive continues at position {end}; for the newest records, \
             delete the log and repeat the command with --from {newest}, or pass --as too, to get them as another log"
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
        let Self { log, first, next, records, .. } = self;
        write!(
            f,
            "log {log} restored: {}, at positions {first} to {}",
            crate::output::records(*records),
            next - 1
        )?;
        match self.gap {
            true => {
                write!(f, "\nthe next writer leaves a gap, and reads report it at position {next}")
            }
            false => Ok(()),
        }
    }
}
