//! `inkfast log options`, and the same options of `inkfast log write`.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use inkfast::{Client, Group, LogOptions};
use inkfast_catalog::access::Right;
use inkfast_control::failover::{Failover, Takeover};
use inkfast_disk::parse_bytes;
use serde::Serialize;

use super::properties::{PROPERTY_LABEL, PropertyChanges};
use super::selection::{Batch, Selection};
use crate::advice::for_advice;
use crate::error::CommandError;
use crate::output::{Output, note};
use crate::views::key_values::KeyValuesView;
use crate::views::log_options::OptionsView;
use inkfast::config::parse_duration;
use inkfast::internal::ReplicationChange;

#[derive(clap::Args)]
pub(crate) struct OptionsArgs {
    #[command(flatten)]
    logs: Selection,
    #[command(flatten)]
    changes: OptionChanges,
    #[command(flatten)]
    properties: PropertyChanges,
    #[command(flatten)]
    output: Output,
}

#[derive(clap::Args, Default, PartialEq, Eq)]
pub(super) struct OptionChanges {
    /// The number of bookies per segment [default for a new log: 3]
    ///
    /// Each segment is striped over these bookies.
    #[arg(long, value_name = "E", help_heading = "Replication")]
    ensemble: Option<usize>,
    /// The number of replicas of each record [default for a new log: 3]
    #[arg(long, value_name = "QW", help_heading = "Replication")]
    write_quorum: Option<usize>,
    /// The durable replicas that confirm a record [default for a new log: 2]
    #[arg(long, value_name = "QA", help_heading = "Replication")]
    ack_quorum: Option<usize>,
    /// Requires replicas of each record in at least two racks
    ///
    /// For a new log, replicas are spread as widely as the racks allow.
    #[arg(long, help_heading = "Placement")]
    strict_racks: bool,
    /// Makes two racks best effort again
    #[arg(long, conflicts_with = "strict_racks", help_heading = "Placement")]
    no_strict_racks: bool,
    /// Requires that no rack has an ack quorum of any record
    ///
    /// The default replication then needs three racks.
    #[arg(long, help_heading = "Placement")]
    survive_rack_loss: bool,
    /// Makes that best effort again
    #[arg(long, conflicts_with = "survive_rack_loss", help_heading = "Placement")]
    no_survive_rack_loss: bool,
    /// Stores new segments on the bookies of this group
    ///
    /// By default, a new log uses the bookies without a group.
    #[arg(long, value_name = "NAME", help_heading = "Placement")]
    group: Option<Group>,
    /// Stores new segments on the bookies without a group again
    #[arg(long, conflicts_with = "group", help_heading = "Placement")]
    no_group: bool,
    /// Starts a new segment at this size [default for a new log: 1 GiB]
    ///
    /// A burst can add a quarter, or 1 MiB if that is more.
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    #[arg(help_heading = "Segments")]
    segment_bytes: Option<u64>,
    /// Starts a new segment at this age [default for a new log: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    #[arg(help_heading = "Segments")]
    segment_age: Option<Duration>,
}

/// The options and the properties of a log. The field names are part of the JSON output.
#[derive(Serialize)]
struct SettingsView {
    log: String,
    #[serde(flatten)]
    options: OptionsView,
    properties: KeyValuesView,
    /// Whether the text begins with the log's name.
    #[serde(skip)]
    is_one_of_many: bool,
}

impl OptionsArgs {
    /// Changes and prints the settings of the named log, or else of all logs that `--matching` selects.
    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        let mut batch = Batch::default();
        let printed = match &self.logs.name {
            Some(name) => self.output.print(&self.change(client, name).await?).map_err(Into::into),
            None => {
                // Validate the numbers first, so that a mistake is reported once, and not as a failure of each log.
                self.changes.options()?;
                let names = self.logs.matches(client).await?;
                let views = batch
                    .run(names.iter().map(|name| (name.clone(), self.change(client, name))))
                    .await;
                batch.finish(&self.output, views)
            }
        };
        self.logs.note_dry_run();
        printed
    }

    /// Stores a log's new options and properties, unless this is a dry run, and returns the result. Warns if the
    /// cluster could not take the log over with these options.
    async fn change(&self, client: &Client, name: &str) -> Result<SettingsView, CommandError> {
        let log = client.log(name);
        let changes = self.changes.options()?;
        let options = changes.over(log.options().await?);
        options.rule().check()?;
        let has_changes = !self.changes.is_empty() || !self.properties.is_empty();
        // A dry run writes nothing, so only an explicit check reveals a missing permission.
        if self.logs.dry_run && has_changes {
            log.check_permission(Right::Write).await?;
        }

        let properties = self.properties.apply(&log, self.logs.dry_run).await?;
        if !self.changes.is_empty() && !self.logs.dry_run {
            log.set_options(changes).await?;
        }

        let catalog = client.catalog();
        let metadata = catalog.log(name).await?;
        let last_segment = match &metadata {
            Some(metadata) => catalog
                .existing_ledger(metadata.value.last().ledger)
                .await?
                .map(|stored| stored.value),
            None => None,
        };

        // The check asks only whether a new segment could be placed. A sealed log is never taken over.
        let takeover = Takeover { rule: options.rule(), open: None, is_full: false };
        let is_sealed = metadata.is_some_and(|stored| stored.value.sealed);
        if !is_sealed
            && let Some(roster) = for_advice(catalog.roster()).await
            && let Some(why) = Failover::new(Arc::unwrap_or_clone(roster)).obstacle(takeover)
        {
            note(format_args!(
                "warning: the cluster cannot meet these options, so the next takeover of log {name} would fail: {why}"
            ));
        }

        Ok(SettingsView {
            log: name.to_owned(),
            options: OptionsView::new(&options, last_segment.as_ref()),
            properties,
            is_one_of_many: self.logs.name.is_none(),
        })
    }
}

impl OptionChanges {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn has_replication(&self) -> bool {
        self.ensemble.is_some() || self.write_quorum.is_some() || self.ack_quorum.is_some()
    }

    /// Returns options in which only the settings of these arguments count as given.
    pub(super) fn options(&self) -> Result<LogOptions, CommandError> {
        let change = ReplicationChange::new(self.ensemble, self.write_quorum, self.ack_quorum)
            .map_err(CommandError::Usage)?;
        let mut options = LogOptions::default().with_replication_change(change);
        if self.strict_racks || self.no_strict_racks {
            options = options.with_strict_racks(self.strict_racks);
        }
        if self.survive_rack_loss || self.no_survive_rack_loss {
            options = options.with_survive_rack_loss(self.survive_rack_loss);
        }
        if self.group.is_some() || self.no_group {
            options = options.with_group(self.group);
        }
        if let Some(bytes) = self.segment_bytes {
            options = options.with_segment_bytes(bytes);
        }
        if let Some(age) = self.segment_age {
            options = options.with_segment_age(age);
        }
        Ok(options)
    }
}

impl fmt::Display for SettingsView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_one_of_many {
            writeln!(f, "log            {}", self.log)?;
        }
        write!(f, "{}{}", self.options, self.properties.lines(PROPERTY_LABEL))
    }
}
