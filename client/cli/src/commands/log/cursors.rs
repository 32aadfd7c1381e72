//! `inkfast log cursors`.

use std::fmt;
use std::path::Path;
use std::time::SystemTime;

use inkfast::ledger::LedgerId;
use inkfast::{Client, Error, Log, Role};
use inkfast_catalog::cursors::{Cursors, is_archive_cursor};
use inkfast_control::cluster_scan::CursorStats;
use inkfast_protocol::log::Positions;
use serde::Serialize;

use super::restored_times;
use super::stats::{readable, scan};
use crate::advice::for_advice;
use crate::commands::archive::ArchiveOption;
use crate::error::CommandError;
use crate::output::{Output, note, table};
use crate::times::{check_past, note_time, parse_time};
use crate::views::cursors::CursorsView;
use crate::views::log::figure;

const ARCHIVE_HELP: &str = "Takes the original times of a restored log's records from this archive, for --set \
                            [default: the variable INKFAST_ARCHIVE]";

#[derive(clap::Args)]
#[command(mut_arg("archive", |option| option.help(ARCHIVE_HELP)))]
pub(crate) struct CursorsArgs {
    /// The name of the log [default: all logs, with the largest lag first]
    name: Option<String>,
    /// Moves a cursor, or creates it. POSITION is a number, `start`, `end`, an age such as 2h, a date, or a date and
    /// time such as '2026-12-30 21:55', in UTC unless an offset follows
    #[arg(long, requires = "name", num_args = 2, value_names = ["CURSOR", "POSITION"], action = clap::ArgAction::Set)]
    set: Option<Vec<String>>,
    /// Deletes a cursor, so that it no longer holds back the retention policy
    #[arg(long, value_name = "CURSOR", requires = "name", conflicts_with = "set")]
    delete: Option<String>,
    #[command(flatten)]
    archive: ArchiveOption,
    #[command(flatten)]
    output: Output,
}

/// Where a cursor is to be.
#[derive(Clone, Copy)]
pub(super) enum Target {
    Position(u64),
    Start,
    End,
    Time(SystemTime),
}

#[derive(Serialize)]
struct AllCursorsView<'a>(Vec<&'a CursorStats>);

/// Returns the position before which a log is archived. Returns none unless it has an archive's cursor, or a policy that
/// waits for one.
pub(super) async fn archived_before(
    client: &Client,
    name: &str,
    log_id: LedgerId,
) -> Result<Option<u64>, Error> {
    let catalog = client.catalog();
    let mut cursors = Cursors {
        positions: catalog.cursors(log_id).await?,
        owners: catalog.cursor_owners(log_id).await?,
    };
    cursors.positions.retain(|cursor, _| is_archive_cursor(cursor));
    let policy =
        catalog.retention(name, log_id).await?.map(|stored| stored.policy).unwrap_or_default();

    // If the policy names an archiver, only that archiver's cursor counts, and without one nothing is archived.
    // Otherwise the archive that is furthest behind counts.
    Ok(match policy.limits().archiver {
        Some(archiver) => Some(cursors.archived_by(archiver).map_or(0, |(_, position)| position)),
        None => cursors.slowest().map(|(_, position)| position),
    })
}

/// Fails if a move would take the cursor of an archive from its archiver, whose policy would then no longer wait for it.
async fn check_owner(client: &Client, log: &Log, cursor: &str) -> Result<(), CommandError> {
    let catalog = client.catalog();
    let caller = client.certificate_name();
    // This concerns only clients, and only while the ACLs are not enforced.
    if !is_archive_cursor(cursor)
        || caller.role != Role::Client
        || catalog.denies_by_default().await?
    {
        return Ok(());
    }

    let Some(metadata) = catalog.log(log.name()).await? else { return Ok(()) };
    let owner = catalog.cursor_owners(metadata.value.id).await?.remove(cursor);
    if let Some(owner) = owner
        && owner != caller.name
    {
        return Err(CommandError::Failed(format!(
            "the cursor belongs to the archiver '{owner}': pass that client's configuration with --config"
        )));
    }
    Ok(())
}

impl CursorsArgs {
    /// Parses `--set CURSOR POSITION`. Returns `None` if the option was not given.
    pub(super) fn target(&self) -> Result<Option<(&str, Target)>, CommandError> {
        let Some([cursor, position]) = self.set.as_deref() else { return Ok(None) };
        let invalid = |why| {
            CommandError::Usage(format!(
                "`{position}` is not a valid position: use a number, `start` or `end`, or {why}"
            ))
        };
        let target = match position.as_str() {
            "start" => Target::Start,
            "end" => Target::End,
            text => match text.parse() {
                Ok(position) => Target::Position(position),
                Err(_) => Target::Time(parse_time(text).map_err(invalid)?),
            },
        };
        Ok(Some((cursor, target)))
    }

    /// Applies `--set` or `--delete`, and prints the log's cursors. Without a log, prints the cursors of all logs.
    pub(super) async fn run(
        &self,
        client: &Client,
        config: Option<&Path>,
    ) -> Result<(), CommandError> {
        let Some(name) = &self.name else {
            let scan = scan(client, config, None).await?;
            let cursors = readable(client, scan.cursors.iter(), |it| &it.log).await?;
            return Ok(self.output.print(&AllCursorsView(cursors))?);
        };
        let log = client.log(name);
        let cursors_before = log.cursors().await?;

        let mut moved_to = None;
        if let Some((cursor, target)) = self.target()? {
            check_owner(client, &log, cursor).await?;
            let position = target.position(client, &log, cursor, &self.archive).await?;
            set(&log, cursor, position).await?;
            match cursors_before.get(cursor) {
                Some(previous) => {
                    note(format_args!("cursor {cursor:?} moved from {previous} to {position}"))
                }
                None => note(format_args!("cursor {cursor:?} created at {position}")),
            }
            if let Some(first) = for_advice(log.first()).await
                && position < first
            {
                note(format_args!(
                    "warning: the log begins at {first}, and earlier records are deleted"
                ));
            }
            moved_to = Some(position);
        }

        if let Some(cursor) = &self.delete {
            let Some(position) = cursors_before.get(cursor) else {
                return Err(CommandError::Failed(format!(
                    "log {} has no cursor {cursor:?}; omit --delete to list its cursors",
                    log.name()
                )));
            };
            log.cursor(cursor).delete().await?;
            note(format_args!("cursor {cursor:?} deleted at {position}"));
        }

        // The lag is read after the change, which must not wait for bookies that are down.
        let positions = (log.positions().await)
            .inspect_err(|error| note(format_args!("warning: the lag is unknown: {error}")))
            .ok();
        if let Some(position) = moved_to
            && let Some(Positions { end, .. }) = positions
            && position > end
        {
            note(format_args!(
                "warning: the log ends at {end}, so the consumer will skip future records"
            ));
        }

        let held_by = log.retention_status(log.retention().await?).await?.held_by;
        let view = CursorsView::read(client, &log, positions.as_ref(), held_by.as_deref()).await?;
        Ok(self.output.print(&view)?)
    }
}

impl Target {
    /// Returns the position that the target stands for. Refuses `end` and times for the cursor of an archive.
    async fn position(
        self,
        client: &Client,
        log: &Log,
        cursor: &str,
        archive: &ArchiveOption,
    ) -> Result<u64, CommandError> {
        if is_archive_cursor(cursor) && matches!(self, Self::End | Self::Time(_)) {
            return Err(CommandError::Failed(format!(
                "{cursor} is the cursor of an archive, and retention deletes the records before it: pass a number that \
                 `inkfast archive list` confirms"
            )));
        }
        Ok(match self {
            Self::Position(position) => position,
            Self::Start => log.first().await?,
            Self::End => log.end().await?,
            Self::Time(time) => {
                check_past("--set", time, SystemTime::now())?;
                note_time("--set", time);
                let position = restored_times::position_at(client, log, archive, time).await?;
                // If the time leads to the first record of a trimmed log, deleted records may match it too.
                if position > 0
                    && let Some(first) = for_advice(log.first()).await
                    && position <= first
                {
                    note(
                        "warning: the log is trimmed, and may have had earlier records of that period",
                    );
                }
                position
            }
        })
    }
}

/// Moves a cursor, even while its consumer commits it. A commit between the read and the write changes the version,
/// so the move is tried up to 10 times.
async fn set(log: &Log, name: &str, position: u64) -> Result<(), Error> {
    let cursor = log.cursor(name);
    let mut tries = 0;
    loop {
        tries += 1;
        let (_, version) = cursor.get().await?;
        match cursor.set(position, version).await {
            Err(Error::CursorMoved(_)) if tries < 10 => {}
            moved => return moved.map(drop),
        }
    }
}

impl fmt::Display for AllCursorsView<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = |it: &&CursorStats| {
            [
                it.position.to_string(),
                figure(it.records_behind),
                figure(it.missed),
                it.log.clone(),
                it.cursor.clone(),
            ]
        };
        let heads = ["POSITION", "LAG", "MISSED", "LOG", "CURSOR"];
        f.write_str(&table(heads, 3, &self.0.iter().map(row).collect::<Vec<_>>()))
    }
}
