//! A record disappears only if an authorized trim, a deletion or the policy in force allowed it. Once the faults
//! have ended, expired records do disappear.

use std::time::Duration;

use inkfast_catalog::Key;
use inkfast_catalog::retention::LogRetention;
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::{LogMetadata, Segment};
use inkfast_wire::Role;

use super::{History, Keys, Revision};
use crate::oracle::Oracle;
use crate::world::elapsed;

/// More records than a writer appends in a run.
const RECORDS_MAX: u64 = 10_000;

/// A call of `trim` or `delete`.
#[derive(Debug)]
pub(crate) struct Removal {
    client: String,
    log: String,
    /// The position of a trim; none for a deletion.
    before: Option<u64>,
    begun_at: Duration,
    /// None while the call may still take effect.
    pub(crate) ended_at: Option<Duration>,
    /// The log from which the call has removed records. It must leave later logs with that name alone.
    target: Option<LedgerId>,
}

impl Removal {
    pub(crate) fn new(client: &str, log: &str, before: Option<u64>) -> Self {
        let (client, log) = (client.to_owned(), log.to_owned());
        Self { client, log, before, begun_at: elapsed(), ended_at: None, target: None }
    }
}

impl History {
    pub(super) fn check_deletions(
        &mut self,
        revision: &Revision<'_>,
        oracle: &Oracle,
    ) -> Result<(), String> {
        let Revision { sender, before, after, changed } = revision;
        if !changed.iter().any(|key| matches!(key, Key::Log(_) | Key::Ledger(_))) {
            return Ok(());
        }
        for name in before.names() {
            let Some(log) = before.live_log(name) else {
                if sender.role == Role::Bookie && after.log(name).is_none() {
                    oracle.count("deletions finished by bookies");
                }
                continue;
            };
            let Some(rest) = after.live_log(name).filter(|rest| rest.id == log.id) else {
                self.check_call(revision, name, log.id, None)?;
                oracle.count("deletions audited");
                continue;
            };
            for segment in &log.segments {
                let Some(end) = self.end_of(before, segment, sender.at) else { continue };
                if is_kept(revision, &rest, segment, end) {
                    continue;
                }
                if sender.role == Role::Client {
                    self.check_call(revision, name, log.id, Some(end))?;
                    oracle.count("segments trimmed by clients");
                } else {
                    let expired = self.expiry(before, &log, segment, sender.at);
                    let why = |why| format!("deleted {segment:?} of log {name}, but {why}");
                    oracle.count(expired.map_err(why)?);
                }
            }
        }
        Ok(())
    }

    /// Describes something that the bookies have yet to delete, however old it is now. A segment that was
    /// closed by `ahead_until` may have got its close time from a clock that was ahead, and then stays longer.
    pub(crate) fn overdue(&self, ahead_until: Duration) -> Option<String> {
        self.keys.names().find_map(|name| {
            let Some(log) = self.keys.live_log(name) else {
                return Some(format!("the rest of the deleted log {name}"));
            };
            let expires = |segment: &&Segment| {
                let is_timed_right = self.keys.size(segment.ledger).is_none()
                    || self.closed_at.get(&segment.ledger).is_some_and(|at| *at > ahead_until);
                is_timed_right
                    && self.end_of(&self.keys, segment, Duration::MAX).is_some()
                    && self.expiry(&self.keys, &log, segment, Duration::MAX).is_ok()
            };
            let segment = log.segments.iter().find(expires)?;
            let ledger = self.keys.ledger(segment.ledger).map(|it| it.value.state);
            Some(format!("{segment:?} ({ledger:?}) of {log:?} with {:?}", self.keys.policy(log.id)))
        })
    }

    /// Returns the position after the records of a segment; none if it has none. Of an open segment, only the first
    /// record counts.
    fn end_of(&self, keys: &Keys, segment: &Segment, now: Duration) -> Option<u64> {
        let confirmed_at = self.confirmed.get(&(segment.epoch.get(), segment.first));
        let open = u64::from(confirmed_at.is_some_and(|at| *at < now));
        let count = keys.size(segment.ledger).map_or(open, |(count, _)| count);
        (count > 0).then_some(segment.first + count)
    }

    /// Fails unless the sender may delete, and has asked to trim this log up to `end`, or else to delete it.
    fn check_call(
        &mut self,
        Revision { sender, .. }: &Revision<'_>,
        name: &str,
        id: LedgerId,
        end: Option<u64>,
    ) -> Result<(), String> {
        let what = match end {
            Some(end) => format!("deleted the records before {end} of log {name} with id {id}"),
            None => format!("deleted log {name} with id {id}"),
        };
        if !self.rights(&sender.name, name).delete {
            return Err(format!("{what} without permission"));
        }
        let explains = |call: &&mut Removal| {
            (call.client == sender.name && call.log == name)
                && (call.before.is_some() == end.is_some() && call.before >= end)
                && (call.begun_at..=call.ended_at.unwrap_or(Duration::MAX)).contains(&sender.at)
                && call.target.is_none_or(|target| target == id)
        };
        match &mut self.removals.iter_mut().filter(explains).collect::<Vec<_>>()[..] {
            [] => return Err(format!("{what}, which none of its calls has asked for")),
            [only] => only.target = Some(id),
            _ => {}
        }
        Ok(())
    }

    /// Returns the limit of the log's policy by which a segment has expired at this time, or why it has not.
    fn expiry(
        &self,
        keys: &Keys,
        log: &LogMetadata,
        segment: &Segment,
        now: Duration,
    ) -> Result<&'static str, String> {
        let policy = keys.policy(log.id).ok_or("the log has no policy")?;
        let LogRetention { age_ms, bytes, ignores_cursors, .. } = policy;
        let end = segment.first + keys.size(segment.ledger).map_or(RECORDS_MAX, |(count, _)| count);
        if let Some(cursor) = keys.slowest_cursor(log.id).filter(|at| *at < end && !ignores_cursors)
        {
            return Err(format!("a cursor is at {cursor}"));
        }
        let newer = log.segments.iter().skip_while(|other| *other != segment).skip(1);
        let newer: u64 = newer.filter_map(|it| keys.size(it.ledger)).map(|(_, bytes)| bytes).sum();
        let closed_at = self.closed_at.get(&segment.ledger).copied().unwrap_or_default();
        let age = now.saturating_sub(closed_at);
        if bytes.is_some_and(|limit| newer >= limit) {
            Ok("segments expired by size")
        } else if age_ms.is_some_and(|limit| age >= Duration::from_millis(limit)) {
            Ok("segments expired by age")
        } else {
            Err(format!(
                "it was closed {age:?} ago, {newer} bytes follow it, and the policy is {policy:?}"
            ))
        }
    }
}

/// Returns whether the records of a segment, up to `end`, are still at their positions in the log.
fn is_kept(revision: &Revision<'_>, log: &LogMetadata, segment: &Segment, end: u64) -> bool {
    let mut rest = log.segments.iter().skip_while(|other| *other != segment);
    let size = revision.after.size(segment.ledger);
    rest.next().is_some()
        && rest.next().is_none_or(|next| next.first >= end)
        && revision.after.ledger(segment.ledger).is_some()
        && size.is_none_or(|(count, _)| segment.first + count >= end)
}
