//! The metastore's history, by which a bookie tells that the metastore was rolled back.
//!
//! A revision alone does not tell, because a rolled-back metastore soon reaches the same number again. So each leader
//! records an [era](inkfast_metastore::guard::Guard::begin_era) before its first change. An era and a revision
//! together name one state.

use inkfast_metastore::guard::ReadKey;
use inkfast_metastore::state::StateError;
use inkfast_metastore::{KeyValue, Transaction, Version};
use inkfast_protocol::log::{LogMetadata, RestoreCause};
use prost::Message;
use tokio::time::{Duration, timeout};

use crate::proto::{Era, Eras};
use crate::store::{at, provided, unless_conflict};
use crate::value::Value;
use crate::{Catalog, CatalogError, Key};

/// The prefix of the keys that a [`History`] is made of. They are read at one revision.
pub(crate) const PREFIX: &str = "restored/";
/// Why nothing follows a metastore that was rolled back.
pub const ROLLED_BACK: &str = "the metastore was rolled back, and lacks changes that a bookie has seen: stop all \
    members, and run `inkfast metastore recover`";
/// How long an operation that has timed out waits to learn why.
const EXPLANATION_TIMEOUT: Duration = Duration::from_millis(300);
/// How many eras are recorded.
const ERAS_MAX: usize = 256;

/// Names one state of the catalog. Later states of one history are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryPoint {
    /// The first ledger id since the last restore, or 0 if there was none.
    pub first_ledger: u64,
    /// The revision.
    pub revision: u64,
    /// The id of the revision's era. Earlier releases record none.
    pub era: Option<u64>,
}

/// How the catalog has reached its state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The revision of the state.
    pub revision: u64,
    first_ledger: u64,
    eras: Vec<Era>,
    /// The revision of the backup, if the last restore has not asked the bookies.
    pub backup_revision: Option<u64>,
    /// Whether that restore is still in doubt. One by a release before 0.2.0 is not: its cluster has been in service since.
    pub(crate) may_lack: bool,
    /// Whether a bookie has seen a state that this history lacks. Only a restore ends that.
    pub is_rolled_back: bool,
}

impl History {
    /// Notes the value of a key, or its deletion. Ignores the keys that are no part of a history.
    ///
    /// `value` is none for a deletion. A number or a list of eras that cannot be decoded counts as absent.
    pub fn set(&mut self, key: &str, value: Option<&[u8]>) {
        if !key.starts_with(PREFIX) {
            return;
        }
        let number = || u64::decode_value(value?).ok();
        match Key::parse(key) {
            Some(Key::FirstLedger) => self.first_ledger = number().unwrap_or(0),
            Some(Key::BackupRevision) => self.backup_revision = number(),
            Some(Key::MayLack) => self.may_lack = value.is_some(),
            Some(Key::RolledBack) => self.is_rolled_back = value.is_some(),
            Some(Key::Eras) => {
                self.eras =
                    value.and_then(|bytes| Eras::decode(bytes).ok()).unwrap_or_default().eras;
            }
            _ => {}
        }
    }

    /// Returns the point of the state.
    pub fn point(&self) -> HistoryPoint {
        let Self { first_ledger, revision, .. } = *self;
        HistoryPoint { first_ledger, revision, era: self.eras.last().map(|era| era.id) }
    }

    /// Returns whether a state is part of this history, or an admin has restored the metastore since.
    ///
    /// For example, if era A starts at revision 10 and era B at 20, revision 19 of A is included. Revision 25 of A is
    /// not: whoever has seen it has seen changes that this history lacks.
    pub fn includes(&self, seen: HistoryPoint) -> bool {
        // Each restore raises the first ledger id.
        if self.first_ledger != seen.first_ledger {
            return self.first_ledger > seen.first_ledger;
        }
        // Earlier releases record no era, so only the revisions of their states can be compared.
        let is_reached = seen.revision <= self.revision;
        let Some(era) = seen.era else { return is_reached };

        let Some(index) = self.eras.iter().position(|recorded| recorded.id == era) else {
            // An unknown era is accepted only if it may be one of the old eras that were dropped from the record.
            return self.has_forgotten_eras() && seen.revision < self.eras[0].start;
        };
        match self.eras.get(index + 1) {
            Some(next_era) => seen.revision < next_era.start,
            None => is_reached,
        }
    }

    /// Returns whether a state has got further in one of this history's eras. A metastore that was rolled back
    /// continues no era, so that state is of the original history.
    pub fn was_rolled_back_from(&self, seen: HistoryPoint) -> bool {
        !self.includes(seen) && seen.era.is_some_and(|era| self.has_era(era))
    }

    /// Returns whether a log was restored from a backup without the bookies, and has not been taken over since. A
    /// recovery of the metastore may then still replace its last segment, and find its lost records.
    pub fn is_provisional(&self, log: &LogMetadata) -> bool {
        match log.restored {
            // The log does not record the cause, so infer it: the last restore has used only a backup, and the log's
            // last ledger is older than that restore.
            Some(RestoreCause::Unknown) => {
                self.backup_revision.is_some() && log.last().ledger.get() < self.first_ledger
            }
            Some(cause) => cause == RestoreCause::BackupAlone,
            None => false,
        }
    }

    /// Returns whether an era is among the recorded ones.
    pub fn has_era(&self, id: u64) -> bool {
        self.eras.iter().any(|era| era.id == id)
    }

    /// Returns whether the oldest eras may have been dropped from the record.
    pub const fn has_forgotten_eras(&self) -> bool {
        self.eras.len() >= ERAS_MAX
    }
}

impl Catalog {
    /// Reads the history.
    pub async fn history(&self) -> Result<History, CatalogError> {
        Ok(self.history_at().await?.0)
    }

    /// Returns why a change has timed out, if that is a rollback. The text follows that of the timeout.
    pub async fn explain_timeout(&self) -> String {
        match timeout(EXPLANATION_TIMEOUT, self.history()).await {
            Ok(Ok(history)) if history.is_rolled_back => format!(": {ROLLED_BACK}"),
            _ => String::new(),
        }
    }

    /// Records that the metastore was rolled back, if its history lacks `seen`. Then no bookie follows it, not even
    /// one that has seen less.
    pub async fn report_rollback(&self, seen: HistoryPoint) -> Result<(), CatalogError> {
        // Try twice. If this is the leader's first change, it records a new era first, which fails the condition on the
        // eras.
        for _ in 0..2 {
            let (history, eras_version) = self.history_at().await?;
            if history.is_rolled_back || history.includes(seen) {
                break;
            }
            let unchanged = provided([at(Key::Eras, eras_version), at(Key::RolledBack, None)]);
            let report = unchanged.put(Key::RolledBack, Vec::new());
            unless_conflict(self.commit(report).await)?;
        }
        Ok(())
    }

    /// Returns the id of the era in which this process has last committed a change, or 0 if it is unknown.
    pub fn latest_era(&self) -> u64 {
        self.store.latest_era()
    }

    /// Returns the history, and the version of its eras.
    async fn history_at(&self) -> Result<(History, Option<Version>), CatalogError> {
        let page = self.page(PREFIX, None).await?;
        let mut history = History { revision: page.revision.get(), ..History::default() };
        let version = page.entries.iter().find(|it| is_eras(it)).map(|it| it.version);
        for found in page.entries.into_iter().map(with_start) {
            history.set(&found.key, Some(&found.value));
        }
        Ok((history, version))
    }
}

/// Returns the transaction that records a new era.
pub(crate) fn begin_era(id: u64, read: &ReadKey<'_>) -> Result<Transaction, StateError> {
    let found = read(&Key::Eras.to_string())?.map(with_start);
    let mut eras = found.as_ref().and_then(|it| Eras::of(it).ok()).unwrap_or_default().eras;
    eras.push(Era { id, start: 0 });
    eras.drain(..eras.len().saturating_sub(ERAS_MAX));
    let unchanged = provided([at(Key::Eras, found.map(|it| it.version))]);
    Ok(unchanged.put(Key::Eras, Eras { eras }.encode_to_vec()))
}

/// If `entry` is the record of the eras, fills in the start of the last era, which is the record's own version. Returns
/// other keys as they are.
///
/// The stored value lacks that start, because a leader does not know the revision of its write in advance.
pub(crate) fn with_start(mut entry: KeyValue) -> KeyValue {
    if is_eras(&entry)
        && let Ok(mut record) = Eras::of(&entry)
        && let Some(last) = record.eras.last_mut()
    {
        last.start = entry.version.get();
        entry.value = record.encode_to_vec().into();
    }
    entry
}

fn is_eras(found: &KeyValue) -> bool {
    found.key == crate::Kind::Eras.prefix()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_includes_only_the_states_that_led_to_it() {
        // Era 1 has the revisions 10 to 19, and era 2 those from 20 to 30.
        let eras = [(1, 10), (2, 20)].map(|(id, start)| Era { id, start }).into();
        let history = History { revision: 30, first_ledger: 5, eras, ..History::default() };
        for (first_ledger, era, revision, is_included) in [
            (5, Some(1), 19, true),
            (5, Some(1), 20, false),
            (5, Some(2), 30, true),
            (5, Some(2), 31, false),
            (5, Some(3), 20, false),
            (5, Some(3), 9, false),
            (5, None, 30, true),
            (5, None, 31, false),
            (4, Some(3), 99, true),
            (6, Some(1), 10, false),
        ] {
            let seen = HistoryPoint { first_ledger, revision, era };
            assert_eq!(history.includes(seen), is_included, "{seen:?}");
        }
    }

    #[test]
    fn an_era_that_is_older_than_the_record_is_included() {
        let (mut stored, mut history) = (None, History::default());
        for id in 1..=ERAS_MAX as u64 + 1 {
            let writes = begin_era(id, &|_| Ok(stored.clone())).unwrap().writes;
            let [inkfast_metastore::Write::Put { key, value, .. }] = &writes[..] else { panic!() };
            let (key, value, version) = (key.clone(), value.clone(), Version::new(10 * id));
            stored = Some(KeyValue { key, value, version, lease: None });
        }
        let found = with_start(stored.unwrap());
        history.set(&found.key, Some(&found.value));
        let seen = |revision| HistoryPoint { first_ledger: 0, revision, era: Some(1) };
        assert!(!history.has_era(1) && history.includes(seen(19)) && !history.includes(seen(20)));
    }
}
