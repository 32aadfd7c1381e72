//! The options of a log's writers, which are stored with the log.

use std::time::Duration;

use futures::future::try_join;
use inkfast_catalog::CatalogError;
use inkfast_catalog::access::Right;
use inkfast_catalog::settings::StoredOptions;
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{Group, Placement, Replication, ReplicationChange};

use super::Log;
use crate::Error;
use crate::placement::Rule;

/// Options for how a writer stores records.
///
/// They are stored with the log. A takeover [with options](Log::with_options) and [`Log::set_options`] change only the
/// settings that were set here, so the defaults apply only to a new log. A takeover logs a warning if it inherits a
/// replication that is less than the default, unless that was set with `set_options`.
#[derive(Clone, Copy, Debug)]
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
    given: Given,
}

/// The settings whose setter was called. A field that differs from its default counts as given too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Given {
    replication: ReplicationChange,
    strict_racks: bool,
    survive_rack_loss: bool,
    group: bool,
    segment_bytes: bool,
    segment_age: bool,
}

impl PartialEq for LogOptions {
    fn eq(&self, other: &Self) -> bool {
        let values = |it: &Self| (it.rule(), it.segment_bytes, it.segment_age);
        values(self) == values(other)
    }
}

impl Eq for LogOptions {}

/// Returns a setting if it was given or differs from its default, and otherwise the stored one.
fn given_or<T: PartialEq>(is_given: bool, value: T, default: T, stored: T) -> T {
    if is_given || value != default { value } else { stored }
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
            given: Given::default(),
        }
    }
}

impl LogOptions {
    /// Sets the ensemble size, write quorum and ack quorum.
    #[must_use]
    pub const fn with_replication(mut self, replication: Replication) -> Self {
        self.given.replication = ReplicationChange::to(replication);
        Self { replication, ..self }
    }

    /// Sets some of the ensemble size, the write quorum and the ack quorum.
    #[doc(hidden)]
    #[must_use]
    pub fn with_replication_change(mut self, change: ReplicationChange) -> Self {
        self.given.replication = change;
        Self { replication: change.apply(Replication::DEFAULT), ..self }
    }

    /// Sets whether it is an error if all replicas of some record would be in one rack.
    #[must_use]
    pub const fn with_strict_racks(mut self, strict_racks: bool) -> Self {
        self.given.strict_racks = true;
        Self { strict_racks, ..self }
    }

    /// Sets whether it is an error if one rack would have an ack quorum of some record.
    #[must_use]
    pub const fn with_survive_rack_loss(mut self, survive_rack_loss: bool) -> Self {
        self.given.survive_rack_loss = true;
        Self { survive_rack_loss, ..self }
    }

    /// Sets the group of the bookies that store the log.
    #[must_use]
    pub fn with_group(mut self, group: impl Into<Option<Group>>) -> Self {
        self.given.group = true;
        Self { group: group.into(), ..self }
    }

    /// Sets the size at which the writer starts a new segment.
    #[must_use]
    pub const fn with_segment_bytes(mut self, segment_bytes: u64) -> Self {
        self.given.segment_bytes = true;
        Self { segment_bytes, ..self }
    }

    /// Sets the age at which the writer starts a new segment.
    #[must_use]
    pub const fn with_segment_age(mut self, segment_age: Duration) -> Self {
        self.given.segment_age = true;
        Self { segment_age, ..self }
    }

    /// Returns the stored options with the settings that are given here. In the result, all settings count as given.
    #[doc(hidden)]
    #[must_use]
    pub fn over(self, stored: Self) -> Self {
        let (given, default) = (self.given, Self::default());
        // The field differs from the change only if the program has assigned it.
        let replication = given_or(
            false,
            self.replication,
            given.replication.apply(default.replication),
            given.replication.apply(stored.replication),
        );
        macro_rules! merged {
            ($field:ident) => {
                given_or(given.$field, self.$field, default.$field, stored.$field)
            };
        }
        self.with_replication(replication)
            .with_strict_racks(merged!(strict_racks))
            .with_survive_rack_loss(merged!(survive_rack_loss))
            .with_group(merged!(group))
            .with_segment_bytes(merged!(segment_bytes))
            .with_segment_age(merged!(segment_age))
    }

    fn gives_replication(&self) -> bool {
        self.given.replication != ReplicationChange::default()
            || self.replication != Replication::DEFAULT
    }

    pub(super) fn gives_nothing(&self) -> bool {
        self.given == Given::default() && *self == Self::default()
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
    /// Sets the options for takeovers from this handle. A takeover stores them with the log. Settings that are not set
    /// in `options` keep their stored values.
    #[must_use]
    pub fn with_options(self, options: LogOptions) -> Self {
        Self { options, ..self }
    }

    /// Returns the stored options, which a takeover without [options](Self::with_options) uses. If the log has
    /// none, these are the defaults with the replication and the placement of its last segment.
    pub async fn options(&self) -> Result<LogOptions, Error> {
        Ok(LogOptions::default().over(self.inherited().await?.options))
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

    /// Changes the options for later takeovers. Settings that are not set in `options` keep their stored values. The
    /// current writer keeps its own options, and existing segments do not change. Requires the permission to write the log.
    pub async fn set_options(&self, options: LogOptions) -> Result<(), Error> {
        let catalog = self.client.catalog();
        let store = async {
            let mut log = self.metadata().await?;
            loop {
                let options_unchanged = catalog.options_unchanged(log.value.id).await?;
                let inherited = self.read_inherited_options(&log.value).await?;
                let merged = options.over(inherited.options);
                merged.rule().check()?;
                // If takeovers warn about the inherited replication, a change of other options must not mark it as chosen.
                let is_replication_set =
                    options.gives_replication() || inherited.warning(self).is_none();
                let stored = merged.to_stored(self, is_replication_set);
                match catalog.set_options(&log, options_unchanged, &stored).await {
                    // The log or its options have changed since they were read. Retry, unless another log has its name now.
                    Err(CatalogError::Conflict { .. }) => {
                        log = self.metadata_of(log.value.id).await?
                    }
                    outcome => return Ok(outcome?),
                }
            }
        };
        self.with_permission_hint(&[Right::Write], self.client.runtime().run(store)).await
    }

    /// Reads the options that a takeover starts from. These are the stored options, or else the defaults with the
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

/// The options that a takeover inherits from the log.
#[derive(Default)]
pub(super) struct Inherited {
    options: LogOptions,
    is_stored: bool,
    is_replication_set: bool,
}

/// The options of one takeover.
pub(super) struct Chosen {
    pub(super) options: LogOptions,
    /// What the takeover stores; none if it changes nothing.
    pub(super) to_store: Option<StoredOptions>,
    /// What is logged if the takeover succeeds.
    pub(super) warning: Option<String>,
}

impl Inherited {
    /// Applies the options of a handle.
    pub(super) fn choose(&self, log: &Log) -> Chosen {
        let options = log.options.over(self.options);
        let is_unchanged =
            log.options.gives_nothing() || (self.is_stored && options == self.options);
        let is_replication_set =
            self.is_replication_set && options.replication == self.options.replication;
        Chosen {
            options,
            to_store: (!is_unchanged).then(|| options.to_stored(log, is_replication_set)),
            warning: self.warning(log).filter(|_| !log.options.gives_replication()),
        }
    }

    /// Returns a warning if an earlier takeover has left less than the default replication. A replication that was set
    /// explicitly gets no warning.
    fn warning(&self, log: &Log) -> Option<String> {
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
