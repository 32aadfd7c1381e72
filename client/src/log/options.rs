//! The options of a log's writers, which are stored with the log.

use std::time::Duration;

use futures::future::try_join;
use inkfast_catalog::CatalogError;
use inkfast_catalog::access::Right;
use inkfast_catalog::settings::StoredOptions;
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{Group, Placement, Replication};

use super::Log;
use crate::Error;
use crate::placement::Rule;

/// Options for how a writer stores records.
///
/// A takeover [with options](Log::with_options) stores them with the log, and one without uses the stored ones. It logs
/// a warning if their replication is less than the default, unless that was [set explicitly](Log::set_options).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogOptions {
    /// The ensemble size, write quorum and ack quorum. Default: 3, 3 and 2.
    pub replication: Replication,
    /// Whether it is an error if all replicas of some record would be in one rack. By default, they are
    /// spread as widely as the racks allow.
    pub strict_racks: bool,
    /// Whether it is an error if one rack would have an ack quorum of some record. Then the loss of any rack loses
    /// no confirmed record, and the log can still be taken over. The default replication needs three racks.
    pub survive_rack_loss: bool,
    /// The group of the bookies that store the log. By default, these are the bookies without a group.
    pub group: Option<Group>,
    /// The size at which the writer starts a new segment. Trimming deletes whole segments. Default: 1 GiB.
    /// A segment exceeds it by about a quarter or 1 MiB at most, unless the next one takes more than 0.5 s to prepare.
    /// A [retention policy](super::Retention) can lower this limit and the next.
    pub segment_bytes: u64,
    /// The age at which the writer starts a new segment, unless the current one is empty. Default: 1 hour.
    /// The first time, a writer waits for between half and all of it, so that many logs do not roll together.
    pub segment_age: Duration,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            replication: Replication::DEFAULT,
            strict_racks: false,
            survive_rack_loss: false,
            group: None,
            segment_bytes: 1 << 30,
            segment_age: Duration::from_secs(60 * 60),
        }
    }
}

impl LogOptions {
    /// Sets the ensemble size, write quorum and ack quorum.
    #[must_use]
    pub const fn with_replication(self, replication: Replication) -> Self {
        Self { replication, ..self }
    }

    /// Sets whether it is an error if all replicas of some record would be in one rack.
    #[must_use]
    pub const fn with_strict_racks(self, strict_racks: bool) -> Self {
        Self { strict_racks, ..self }
    }

    /// Sets whether it is an error if one rack would have an ack quorum of some record.
    #[must_use]
    pub const fn with_survive_rack_loss(self, survive_rack_loss: bool) -> Self {
        Self { survive_rack_loss, ..self }
    }

    /// Sets the group of the bookies that store the log.
    #[must_use]
    pub fn with_group(self, group: impl Into<Option<Group>>) -> Self {
        Self { group: group.into(), ..self }
    }

    /// Sets the size at which the writer starts a new segment.
    #[must_use]
    pub const fn with_segment_bytes(self, segment_bytes: u64) -> Self {
        Self { segment_bytes, ..self }
    }

    /// Sets the age at which the writer starts a new segment.
    #[must_use]
    pub const fn with_segment_age(self, segment_age: Duration) -> Self {
        Self { segment_age, ..self }
    }

    /// Returns what the ensembles of new segments must satisfy.
    #[doc(hidden)]
    pub const fn rule(&self) -> Rule {
        let Self { replication, strict_racks, survive_rack_loss, group, .. } = *self;
        Rule { replication, placement: Placement { strict_racks, survive_rack_loss, group } }
    }

    /// Returns the default options with another replication and placement.
    #[doc(hidden)]
    pub fn of_rule(Rule { replication, placement }: Rule) -> Self {
        let Placement { strict_racks, survive_rack_loss, group } = placement;
        Self { replication, strict_racks, survive_rack_loss, group, ..Self::default() }
    }

    /// Returns the options in the metastore's format. `is_replication_set` says whether the replication was chosen
    /// explicitly, which turns off the warning about a replication below the default.
    pub(super) fn to_stored(self, log: &Log, is_replication_set: bool) -> StoredOptions {
        let to_u32 = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        StoredOptions {
            log: log.name.to_string(),
            ensemble: to_u32(self.replication.ensemble()),
            write_quorum: to_u32(self.replication.write_quorum()),
            ack_quorum: to_u32(self.replication.ack_quorum()),
            strict_racks: self.strict_racks,
            survive_rack_loss: self.survive_rack_loss,
            group: self.group.map(|group| group.to_string()),
            segment_bytes: self.segment_bytes,
            segment_age_ms: u64::try_from(self.segment_age.as_millis()).unwrap_or(u64::MAX),
            is_replication_set,
        }
    }

    /// Returns none if the stored options are invalid.
    #[doc(hidden)]
    pub fn of_stored(stored: &StoredOptions) -> Option<Self> {
        Some(Self {
            segment_bytes: stored.segment_bytes,
            segment_age: Duration::from_millis(stored.segment_age_ms),
            ..Self::of_rule(Rule::of_stored(stored)?)
        })
    }
}

impl Log {
    /// Sets the options for takeovers from this handle. A takeover stores them with the log, and replaces all
    /// earlier ones.
    #[must_use]
    pub fn with_options(self, options: LogOptions) -> Self {
        Self { options: Some(options), ..self }
    }

    /// Returns the stored options, which a takeover without [options](Self::with_options) uses. If the log has
    /// none, these are the defaults with the replication and the placement of its last segment.
    pub async fn options(&self) -> Result<LogOptions, Error> {
        Ok(self.inherited().await?.options)
    }

    /// Returns the warning for a takeover that does not choose its replication, if there is one.
    #[doc(hidden)]
    pub async fn replication_warning(&self) -> Result<Option<String>, Error> {
        Ok(self.inherited().await?.warning(self))
    }

    async fn inherited(&self) -> Result<Inherited, Error> {
        let read = async { self.read_inherited_options(&self.metadata().await?.value).await };
        self.client.runtime().run(read).await
    }

    /// Stores the options for later takeovers. The current writer keeps its own, and existing segments do not
    /// change. Requires the permission to write the log.
    pub async fn set_options(&self, options: LogOptions) -> Result<(), Error> {
        let is_replication_set = true;
        self.store_options(options, is_replication_set).await
    }

    /// Like [`set_options`](Self::set_options). `is_replication_set` says whether the replication was chosen
    /// explicitly, which turns off the warning about a replication below the default.
    #[doc(hidden)]
    pub async fn store_options(
        &self,
        options: LogOptions,
        is_replication_set: bool,
    ) -> Result<(), Error> {
        options.rule().check()?;
        let stored = options.to_stored(self, is_replication_set);
        let store = async {
            let mut log = self.metadata().await?;
            loop {
                match self.client.catalog().set_options(&log, &stored).await {
                    // The log has changed since it was read. Retry, unless another log has its name now.
                    Err(CatalogError::Conflict { .. }) => {
                        log = self.metadata_of(log.value.id).await?
                    }
                    outcome => return Ok(outcome?),
                }
            }
        };
        self.with_permission_hint(&[Right::Write], self.client.runtime().run(store)).await
    }

    /// Reads the options for a takeover that is given none. These are the stored options, or else the defaults with the
    /// replication and placement of the last ledger, if that still exists.
    pub(super) async fn read_inherited_options(
        &self,
        log: &LogMetadata,
    ) -> Result<Inherited, Error> {
        let catalog = self.client.catalog();
        let (stored, last_ledger) =
            try_join(catalog.options(&self.name, log), catalog.existing_ledger(log.last().ledger))
                .await?;

        let last_ledger_options =
            last_ledger.map(|ledger| LogOptions::of_rule(Rule::of(&ledger.value)));
        let is_replication_set = stored.as_ref().is_some_and(|stored| stored.is_replication_set);
        // Stored options that are invalid count as absent.
        let stored_options = stored.as_ref().and_then(LogOptions::of_stored);
        let options = stored_options.or(last_ledger_options).unwrap_or_default();
        Ok(Inherited { options, is_stored: stored_options.is_some(), is_replication_set })
    }
}

/// The options that a takeover inherits from the log if the caller has given none.
#[derive(Default)]
pub(super) struct Inherited {
    pub(super) options: LogOptions,
    is_stored: bool,
    is_replication_set: bool,
}

impl Inherited {
    /// Returns what a takeover with these options stores; none if they are stored already.
    pub(super) fn options_to_store(&self, given: LogOptions, log: &Log) -> Option<StoredOptions> {
        if self.is_stored && given == self.options {
            return None;
        }
        let is_replication_set =
            self.is_replication_set && given.replication == self.options.replication;
        Some(given.to_stored(log, is_replication_set))
    }

    /// Returns a warning if an earlier takeover has left less than the default replication. A replication that was set
    /// explicitly gets no warning.
    pub(super) fn warning(&self, log: &Log) -> Option<String> {
        let inherited = self.options.replication;
        let default = Replication::DEFAULT;
        let is_below_default = inherited.write_quorum() < default.write_quorum()
            || inherited.ack_quorum() < default.ack_quorum();
        if !is_below_default || self.is_replication_set {
            return None;
        }
        Some(format!(
            "log {} inherits the replication {inherited} from an earlier takeover, which is less than the default \
             of {default}: raise or confirm it with `set_options`, or `inkfast log options` with --ensemble, \
             --write-quorum and --ack-quorum",
            log.name
        ))
    }
}
