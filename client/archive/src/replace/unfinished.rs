//! Continues a replacement that has stopped after its transaction.
//!
//! The archive may have lost objects since, usually the oldest ones by a lifecycle rule. The log keeps those records that
//! it has already got. If it still needs one of them, it begins again with what is left. That needs the operator's word
//! unless it only begins later, and gives up nothing that it has got.

use std::slice::from_ref;

use inkfast::internal::Origin;
use inkfast::{Client, Error, Log};
use inkfast_protocol::log::VersionedLog;
use inkfast_text::shell::CommandLine;

use super::{Bound, Replacement, TRIES_MAX, Target, create_in_place_of, saved_settings};
use crate::Archive;
use crate::index::is_gap;
use crate::lineage::Lineage;
use crate::restore::{Restore, RestorePlan};
use crate::restore_all::options;

impl Replacement<'_> {
    /// Returns the restore of a log whose replacement has stopped after step 4, if there is one. `client` must be an admin.
    ///
    /// `target` matters only if the archive has lost records. Its positions then say what the operator wants to keep.
    pub async fn unfinished(
        client: &Client,
        archive: &Archive,
        name: &str,
        target: &Target,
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
            let end = index.end_before(state.end).filter(|end| *end > first).unwrap_or(state.end);
            let after_holes = index.after_last_hole(end).unwrap_or(0).max(first);
            let available = index.next_record(after_holes).map_or(end, |it| it.min(end));
            let has_expired = !is_gap(&(first..available)) || available == end;
            let start = if has_expired { available } else { first };

            let mut plan = if start == end {
                RestorePlan::empty(&lineage, &origin.log, origin.branch, start)
            } else {
                let positions = (Some(start), Some(end));
                RestorePlan::new(&lineage, &origin.log, origin.branch, positions)?
            };
            plan.is_replacement = true;
            // After a restore of the metastore, the archive may know positions that the log has forgotten.
            plan.avoid(Lineage::read(archive, &archive.logs(name).await?).await?.used_end());
            plan.avoid(archive.noted_position(name).await?);
            let has_end = end == state.end;
            if start == first && has_end {
                return Restore::begin(client, archive, log, plan, None).await;
            }

            let last = client.recover_ledger(current.value.last().ledger).await?.metadata();
            let copied_end = current.value.copied_end(last.entry_count().unwrap_or(0));
            if has_end && (copied_end >= start || (start < end && is_gap(&(copied_end..start)))) {
                plan.keep_copied(first..copied_end.min(start));
                return Restore::begin(client, archive, log, plan, None).await;
            }
            let only_begins_later = has_end && start < end && copied_end == first;
            let is_start_accepted =
                target.from.map_or(only_begins_later, |from| from == Bound::Position(start));
            if !is_start_accepted || !(has_end || target.before == Some(Bound::Position(end))) {
                let command = CommandLine::new("archive restore").arg(archive).arg(name);
                let command = command.flag("--replace").option("--from", start);
                let copied = if copied_end > first {
                    format!(" (the log has {first}..{copied_end} so far)")
                } else {
                    String::new()
                };
                return Err(Error::Invalid(format!(
                    "log {name} is being replaced by the records {first}..{}{copied}, but of these, the archive \
                     {archive} can restore only {start}..{end}: check the URL, and put its objects back, or give the \
                     other records up with `{}`",
                    state.end,
                    command.option("--before", end)
                )));
            }
            tracing::warn!(log = name, "the archive has only the records {start}..{end} left");
            plan.adopt_from(client, &log, current.value.id).await?;
            if !has_end {
                plan.leave_gap_beyond(state.end);
            }
            begin_again(client, &log, &current, &plan).await?;
        }
        Err(Error::TimedOut { what: format!("replacing log {name}") })
    }
}

/// Tries once to put a log that begins where the plan does in the place of an unfinished one.
async fn begin_again(
    client: &Client,
    log: &Log,
    current: &VersionedLog,
    plan: &RestorePlan,
) -> Result<(), Error> {
    let saved = saved_settings(client, log.name(), &current.value).await?;
    let log = log.clone().with_options(options(Some(&saved), None));
    create_in_place_of(&log, current, plan, &saved).await.map(drop)
}
