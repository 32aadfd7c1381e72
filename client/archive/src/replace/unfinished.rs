//! Continues a replacement that has stopped after its transaction.
//!
//! A lifecycle rule may have expired the oldest objects since. The log keeps those records that it has already got. If it
//! still needs one of them, it begins again after them.

use std::slice::from_ref;

use inkfast::internal::Origin;
use inkfast::{Client, Error, Log};
use inkfast_protocol::log::VersionedLog;
use inkfast_text::shell::CommandLine;

use super::{Replacement, TRIES_MAX, create_in_place_of, saved_settings};
use crate::Archive;
use crate::index::is_gap;
use crate::lineage::Lineage;
use crate::restore::{Restore, RestorePlan};
use crate::restore_all::options;

impl Replacement<'_> {
    /// Returns the restore of a log whose replacement has stopped after step 4, if there is one. `client` must be an admin.
    ///
    /// `from` is the position at which the operator wants the log to begin. Only that can give up all of its records.
    pub async fn unfinished(
        client: &Client,
        archive: &Archive,
        name: &str,
        from: Option<u64>,
    ) -> Result<Option<Restore>, Error> {
        let log = client.log(name);
        for _ in 0..TRIES_MAX {
            let Some(current) = client.catalog().log(name).await? else { return Ok(None) };
            let Some(state) = current.value.restoring else { return Ok(None) };
            let stored = client.catalog().origin(name, current.value.id).await?;
            let of_replacement = stored.filter(|origin| origin.planned_end.is_some());
            let Some(origin) = of_replacement.and_then(Origin::of_stored) else { return Ok(None) };

            let lineage = Lineage::read(archive, from_ref(&origin.log)).await?;
            let index = lineage.index(&origin.log, origin.branch);
            let first = current.value.first();
            let after_holes = index.after_last_hole(state.end).unwrap_or(0).max(first);
            let available =
                index.next_record(after_holes).map_or(state.end, |it| it.min(state.end));
            let has_expired = !is_gap(&(first..available)) || available == state.end;
            let start = if has_expired { available } else { first };

            let mut plan = if start == state.end {
                RestorePlan::empty(&lineage, &origin.log, origin.branch, start)
            } else {
                let positions = (Some(start), Some(state.end));
                RestorePlan::new(&lineage, &origin.log, origin.branch, positions)?
            };
            plan.is_replacement = true;
            // After a restore of the metastore, the archive may know positions that the log has forgotten.
            plan.avoid(Lineage::read(archive, &archive.logs(name).await?).await?.used_end());
            plan.avoid(archive.noted_position(name).await?);
            if start == first {
                return Restore::begin(client, archive, log, plan, None).await;
            }

            let last = client.recover_ledger(current.value.last().ledger).await?.metadata();
            let copied_end = current.value.copied_end(last.entry_count().unwrap_or(0));
            if copied_end >= start || (start < state.end && is_gap(&(copied_end..start))) {
                plan.keep_copied(first..copied_end.min(start));
                return Restore::begin(client, archive, log, plan, None).await;
            }
            // An archive without any of the records may be the wrong one.
            if start == state.end && from != Some(start) {
                let command = CommandLine::new("archive restore").arg(archive).arg(name);
                return Err(Error::Invalid(format!(
                    "log {name} is being replaced, but the archive {archive} has none of its records: check the URL, \
                     or if they have expired, give them up with `{}`",
                    command.flag("--replace").option("--from", start)
                )));
            }
            tracing::warn!(
                log = name,
                "the archive no longer has the records before position {start}"
            );
            begin_again(client, &log, &current, plan).await?;
        }
        Err(Error::TimedOut { what: format!("replacing log {name}") })
    }
}

/// Tries once to put a log that begins where the plan does in the place of an unfinished one.
async fn begin_again(
    client: &Client,
    log: &Log,
    current: &VersionedLog,
    mut plan: RestorePlan,
) -> Result<(), Error> {
    plan.adopt_from(client, log, current.value.id).await?;
    let saved = saved_settings(client, log.name(), &current.value).await?;
    let log = log.clone().with_options(options(Some(&saved), None));
    create_in_place_of(&log, current, &plan, &saved).await.map(drop)
}
