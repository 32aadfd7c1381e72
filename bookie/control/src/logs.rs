//! The logs of a cluster, each with what its takeover would need.

use std::collections::{BTreeMap, HashMap};

use futures::future::try_join3;
use futures::stream::TryStreamExt;
use inkfast::Error;
use inkfast::placement::Rule;
use inkfast_catalog::Catalog;
use inkfast_catalog::cursors::is_archive_cursor;
use inkfast_catalog::settings::StoredOptions;
use inkfast_protocol::log::{LogMetadata, Positions, Restoring, SEGMENTS_MAX, Segment};
use inkfast_protocol::{EntryId, LedgerId, LedgerMetadata, Placement};
use serde::Serialize;

use crate::ends::OpenLedger;
use crate::failover::Takeover;
use crate::topology::Topology;

/// All logs that are not being deleted, by name.
#[derive(Debug, Default)]
pub struct Logs(BTreeMap<String, LiveLog>);

#[derive(Debug)]
struct LiveLog {
    metadata: LogMetadata,
    /// The rule of its stored options, if it has any.
    stored: Option<Rule>,
    /// The rule of its last segment, once a scan has reached that ledger.
    last: Option<Rule>,
    open: Option<OpenLedger>,
    /// The number of records in its last segment, if that is closed.
    last_count: Option<u64>,
    /// The number of records in each segment whose ledger a scan has found. That of an open one is 0.
    counts: Vec<Option<u64>>,
    cursors: Vec<(String, u64)>,
}

/// How far a log is archived. The field names are part of the JSON output.
#[derive(Clone, Debug, Serialize)]
pub struct ArchivedLog {
    /// The log's name.
    pub log: String,
    /// The position of the slowest cursor of an archive.
    pub archived_before: u64,
    /// The number of positions from there to the end. Null if no bookie has reported the end.
    pub lag: Option<u64>,
    /// The number of records among these positions.
    pub unarchived_records: Option<u64>,
}

impl LiveLog {
    /// Returns the number of records in the last segment, unless it is open and `open_ends` lacks its size.
    fn last_segment_count(&self, open_ends: &BTreeMap<LedgerId, EntryId>) -> Option<u64> {
        let open_end = open_ends.get(&self.metadata.last().ledger);
        self.last_count.or_else(|| open_end.map(|end| end.get()))
    }
}

impl ArchivedLog {
    /// Returns whether the log has records that are not archived, or may have some.
    pub fn is_behind(&self) -> bool {
        self.unarchived_records != Some(0)
    }
}

impl Logs {
    /// Scans the logs, their options and their cursors. Afterwards, [`observe`](Self::observe) must see ledgers in the
    /// order of their ids: the open ones, and those that the caller's questions depend on.
    pub(crate) async fn read(catalog: &Catalog) -> Result<Self, Error> {
        let logs = catalog.scan_logs().try_collect::<Vec<_>>();
        let options = catalog.scan_options().try_collect::<HashMap<LedgerId, StoredOptions>>();
        let (logs, options, mut all_cursors) =
            try_join3(logs, options, catalog.all_cursors()).await?;

        let mut live_logs = Self::default();
        for (name, log) in logs {
            let Some(log) = log else { continue };
            let log_options = options.get(&log.id).filter(|it| it.log == name);
            let stored_rule = log_options.and_then(Rule::of_stored);
            let cursors = all_cursors.remove(&log.id).unwrap_or_default();
            live_logs.insert(name, log, stored_rule, cursors);
        }
        Ok(live_logs)
    }

    /// Adds a log, with the rule of its stored options and its cursors. What depends on its ledgers stays `None` until
    /// `observe` sees them.
    pub(crate) fn insert(
        &mut self,
        name: String,
        metadata: LogMetadata,
        stored: Option<Rule>,
        cursors: Vec<(String, u64)>,
    ) {
        let counts = vec![None; metadata.segments.len()];
        let log =
            LiveLog { metadata, stored, last: None, open: None, last_count: None, counts, cursors };
        self.0.insert(name, log);
    }

    /// Returns the last segments of the logs that take their rule from that ledger, because they have no stored options.
    pub(crate) fn segments_with_rules(&self) -> impl Iterator<Item = LedgerId> {
        let without_rule =
            self.0.values().filter(|log| log.stored.is_none() && !log.metadata.sealed);
        without_rule.map(|log| log.metadata.last().ledger)
    }

    /// Returns the segments whose sizes [`archived`](Self::archived) and [`restoring`](Self::restoring) need: those that
    /// are not archived yet, and the last ones.
    pub(crate) fn segments_to_count(&self) -> Vec<LedgerId> {
        let mut ledgers = Vec::new();
        for (name, LiveLog { metadata, .. }) in &self.0 {
            if let Some(position) = self.archived_before(name) {
                // The log may have been trimmed beyond the cursor.
                let unarchived = &metadata.segments[metadata.segment_of(position).unwrap_or(0)..];
                ledgers.extend(unarchived.iter().map(|segment| segment.ledger));
            } else if metadata.restoring.is_some() {
                ledgers.push(metadata.last().ledger);
            }
        }
        ledgers
    }

    /// Records what a scanned ledger says about its log. The ledger may be a segment that began after the log was read.
    pub(crate) fn observe(&mut self, ledger: &LedgerMetadata) {
        let Some(log) = ledger.log.as_ref().and_then(|name| self.0.get_mut(name)) else { return };

        // An open ledger has no entry count, and is noted with 0.
        if let Ok(index) =
            log.metadata.segments.binary_search_by_key(&ledger.ledger, |it| it.ledger)
        {
            log.counts[index] = Some(ledger.entry_count().unwrap_or(0));
        }

        // Ledgers arrive in the order of their ids, so the newest one decides what a takeover needs.
        if ledger.ledger >= log.metadata.last().ledger {
            log.last = Some(Rule::of(ledger));
            log.open = OpenLedger::of(ledger);

            // Positions are computed from the log as we read it, so a newer segment must not set the count.
            if ledger.ledger == log.metadata.last().ledger {
                log.last_count = ledger.entry_count();
            }
        }
    }

    /// Returns a closed segment's metadata with the group from its log's stored options, if that group differs from the
    /// segment's own and can store the segment.
    pub(crate) fn regrouped(
        &self,
        ledger: &LedgerMetadata,
        topology: &Topology,
    ) -> Option<LedgerMetadata> {
        let log = self.0.get(ledger.log.as_ref()?)?;
        let group = log.stored?.placement.group;
        if ledger.entry_count().is_none() || group == ledger.placement().group {
            return None;
        }

        // A ledger's placement is stored in its custom metadata.
        let custom = Placement { group, ..ledger.placement() }.added_to(ledger.custom.clone());
        let regrouped = LedgerMetadata { custom, ..ledger.clone() };
        if topology.can_follow(&regrouped) { Some(regrouped) } else { None }
    }

    /// Returns the position of a segment's first record.
    pub(crate) fn first_position(&self, log: &str, ledger: LedgerId) -> Option<u64> {
        Some(self.0.get(log)?.metadata.link_of(ledger)?.segment.first)
    }

    /// Returns the segment of a log that has a position, or the first one if that was trimmed.
    pub(crate) fn segment_at(&self, log: &str, position: u64) -> Option<Segment> {
        let log = &self.0.get(log)?.metadata;
        Some(log.segments[log.segment_of(position).unwrap_or(0)])
    }

    /// Returns the number of logs and cursors.
    pub(crate) fn key_count(&self) -> usize {
        self.0.values().map(|log| 1 + log.cursors.len()).sum()
    }

    /// Returns the name and the metadata of each log.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &LogMetadata)> {
        self.0.iter().map(|(name, log)| (name.as_str(), &log.metadata))
    }

    /// Returns the positions of a log whose last segment has this many records.
    pub(crate) fn positions(&self, log: &str, last_count: u64) -> Option<Positions> {
        let LiveLog { metadata, counts, .. } = self.0.get(log)?;
        let end = metadata.last().first.saturating_add(last_count);
        Some(metadata.positions(end, |index| counts[index]))
    }

    /// Returns the name and the position of each cursor of a log.
    pub(crate) fn cursors(&self, log: &str) -> &[(String, u64)] {
        self.0.get(log).map_or(&[], |log| &log.cursors)
    }

    /// Returns the position of the slowest cursor of an archive, if the log has one.
    pub(crate) fn archived_before(&self, log: &str) -> Option<u64> {
        let archives = self.cursors(log).iter().filter(|(name, _)| is_archive_cursor(name));
        archives.map(|(_, position)| *position).min()
    }

    /// Returns the logs that have the cursor of an archive. `open_ends` has the sizes of open ledgers.
    pub(crate) fn archived(&self, open_ends: &BTreeMap<LedgerId, EntryId>) -> Vec<ArchivedLog> {
        let archived = |(name, log): (&String, &LiveLog)| {
            let archived_before = self.archived_before(name)?;
            let last_count = log.last_segment_count(open_ends);
            let positions = last_count.and_then(|last_count| self.positions(name, last_count));

            // If the log was trimmed beyond the cursor, the lag counts from the first position that is left.
            let lag = positions.as_ref().map(|positions| {
                positions.end.saturating_sub(archived_before.max(positions.first))
            });
            let unarchived_records =
                positions.map(|positions| positions.records_from(archived_before));
            Some(ArchivedLog { log: name.clone(), archived_before, lag, unarchived_records })
        };
        self.0.iter().filter_map(archived).collect()
    }

    /// Returns the number of logs whose restore from an archive has not ended.
    pub(crate) fn restoring_count(&self) -> usize {
        self.0.values().filter(|log| log.metadata.restoring.is_some()).count()
    }

    /// Returns the logs whose restore from an archive has not ended, each with the number of records that it has.
    pub(crate) fn restoring<'a>(
        &'a self,
        open_ends: &'a BTreeMap<LedgerId, EntryId>,
    ) -> impl Iterator<Item = (&'a str, Restoring, u64)> {
        self.0.iter().filter_map(|(name, log)| {
            let state = log.metadata.restoring?;
            // A last segment of unknown size counts as empty.
            let last_count = log.last_segment_count(open_ends).unwrap_or(0);
            let end = log.metadata.last().first + last_count;
            Some((name.as_str(), state, log.metadata.copied(end)))
        })
    }

    /// Returns the takeover of each log that is not sealed. A log without options has the rule of its last segment.
    pub(crate) fn takeovers(&self) -> impl Iterator<Item = (&str, Takeover<'_>)> {
        self.0.iter().filter(|(_, log)| !log.metadata.sealed).filter_map(|(name, log)| {
            let rule = log.stored.or(log.last)?;
            let is_full = log.metadata.segments.len() >= SEGMENTS_MAX;
            Some((name.as_str(), Takeover { rule, open: log.open.as_ref(), is_full }))
        })
    }
}
