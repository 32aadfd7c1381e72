//! The bookies with their replicas: what the metastore knows, and what an [audit](crate::audit) has found.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::try_join_all;
use futures::stream::{self, StreamExt, TryStreamExt};
use indexmap::IndexMap;
use inkfast::Error;
use inkfast_catalog::incomplete::{
    IncompleteReplicas, MissingEntries, ReplicaRecord, replica_bytes,
};
use inkfast_catalog::repair::RepairSettings;
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_catalog::{Catalog, Registration};
use inkfast_protocol::messages::Exceptions;
use inkfast_protocol::{
    BookieId, LedgerId, LedgerMetadata, MetadataVersion, Refusal, VersionedLedger,
};

use crate::absence::Absence;
use crate::text::subject;

/// How many bookies' replicas are read concurrently.
const BOOKIES_IN_FLIGHT_MAX: usize = 16;

/// All bookies that were not decommissioned, sorted by address.
#[derive(Clone, Debug)]
pub struct Bookies {
    all: IndexMap<BookieId, Bookie>,
    repair: RepairSettings,
}

/// A bookie and its replicas.
#[derive(Clone, Debug)]
pub struct Bookie {
    /// The bookie's id.
    pub id: BookieId,
    /// The bookie's entry in the roster.
    pub entry: RosterEntry,
    /// The ledgers that name the bookie, in ascending order. A check that reads only some ledgers has only those.
    pub ledgers: Arc<Vec<LedgerId>>,
    /// Those of them that are missing entries.
    pub incomplete: IncompleteReplicas,
    /// Why a registered bookie did not respond, if it was asked.
    pub unresponsive: Option<Refusal>,
    /// The faults of its data directories that the bookie has reported, if it was asked.
    pub faults: Vec<String>,
    /// Whether the only fault is that of corrupt entries, so that the bookie still accepts writes.
    pub is_only_corrupt: bool,
    /// Whether the bookie has responded that it keeps a mirror of the catalog.
    pub has_mirror: bool,
    /// Whether the bookie has responded that it has set aside a mirror that is newer than a restored backup.
    pub has_set_aside: bool,
    /// Why the bookie is not registered, if it has responded.
    pub why_unregistered: Option<String>,
    /// Whether the bookie has responded that it still refills a data directory.
    pub is_refilling: bool,
    /// What the bookie has reported about its ledgers. It is dropped if they are all read.
    pub(crate) exceptions: Option<Exceptions>,
    /// Whether the metastore was too slow for the bookie to rule out a rollback. That is no fault of the bookie.
    pub(crate) awaits_metastore: bool,
    /// Whether an operator has given the bookie up, so that it can never start again.
    pub(crate) is_decommissioned: bool,
    /// The repairs of its replicas that have failed.
    pub(crate) failed_repairs: Option<FailedRepairs>,
    /// The version of the record of each of `ledgers`. Only an audit needs them, and frees them when it ends.
    record_versions: Vec<MetadataVersion>,
}

/// The ledgers that could not be re-replicated away from one bookie.
#[derive(Clone, Debug)]
pub(crate) struct FailedRepairs {
    pub(crate) count: usize,
    pub(crate) first_ledger: LedgerId,
    /// The failure that the intent of the first ledger stores.
    pub(crate) why: String,
}

impl Bookies {
    /// Reads the roster and the records of all replicas. Only replicas with a mark count as incomplete.
    pub async fn read(catalog: &Catalog) -> Result<Self, Error> {
        let roster = catalog.roster().await?;
        let read = |(id, entry)| Bookie::read(catalog, id, entry);
        let bookies = stream::iter(roster.bookies.clone()).map(read);
        let bookies = bookies.buffer_unordered(BOOKIES_IN_FLIGHT_MAX).try_collect().await?;
        Ok(Self::new(bookies, roster.repair))
    }

    /// Reads the roster, and of each bookie that is not running just enough ledgers to tell whether it is in use.
    pub(crate) async fn read_roster(catalog: &Catalog) -> Result<Self, Error> {
        let roster = catalog.roster().await?;
        let mut bookies = Vec::new();
        for (id, entry) in &roster.bookies {
            let mut bookie = Bookie::read_without_replicas(catalog, *id, entry.clone()).await?;
            if !entry.is_running {
                bookie.ledgers = Arc::new(catalog.ledgers_of(*id, None).await?);
            }
            bookies.push(bookie);
        }
        Ok(Self::new(bookies, roster.repair))
    }

    /// Forgets all replicas, and then reads the records of those of some bookies. A bookie that the roster lacks is
    /// added, and counts as down.
    pub(crate) async fn read_replicas_of(
        &mut self,
        catalog: &Catalog,
        ids: &BTreeSet<BookieId>,
    ) -> Result<(), Error> {
        for bookie in self.iter_mut() {
            bookie.ledgers = Arc::default();
            bookie.record_versions.clear();
            bookie.incomplete.clear();
        }
        for id in ids {
            let unlisted_bookie = || Bookie::new(*id, RosterEntry::default(), BTreeMap::new());
            self.all.entry(*id).or_insert_with(unlisted_bookie).read_replicas(catalog).await?;
        }
        Ok(())
    }

    /// Reads the records of the replicas of some ledgers, except those that the bookies have already.
    pub(crate) async fn read_replicas_among(
        &mut self,
        catalog: &Catalog,
        ledgers: &[VersionedLedger],
    ) -> Result<(), Error> {
        let mut unread = Vec::new();
        for VersionedLedger { value: ledger, .. } in ledgers {
            for id in ledger.bookies() {
                if self.get(id).is_some_and(|bookie| !bookie.has_replica_of(ledger.ledger)) {
                    unread.push((id, ledger.ledger));
                }
            }
        }

        // Concurrent reads share their requests.
        let reads = unread.iter().map(|(id, ledger)| catalog.replica_record(*id, *ledger));
        let records = try_join_all(reads).await?;
        for ((id, ledger), record) in unread.into_iter().zip(records) {
            // Without a record, the ledger has left the bookie, and the audit must ask about that replica.
            if let Some(record) = record {
                self.all[&id].add_replica(ledger, record);
            }
        }
        Ok(())
    }

    pub(crate) fn new(mut bookies: Vec<Bookie>, repair: RepairSettings) -> Self {
        bookies.sort_by_cached_key(|bookie| (bookie.name(), bookie.id));
        Self { all: bookies.into_iter().map(|bookie| (bookie.id, bookie)).collect(), repair }
    }

    /// Reads those of some bookies that have joined the cluster since `self` was read.
    pub(crate) async fn read_joined(
        &self,
        catalog: &Catalog,
        mut ids: BTreeSet<BookieId>,
    ) -> Result<Vec<Bookie>, Error> {
        ids.retain(|id| !self.all.contains_key(id));
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let roster = catalog.roster().await?;
        let mut joined = Vec::new();
        for id in ids {
            if let Some(entry) = roster.bookies.get(&id) {
                joined.push(Bookie::read(catalog, id, entry.clone()).await?);
            }
        }
        Ok(joined)
    }

    pub(crate) fn add(&mut self, bookie: Bookie) {
        self.all.insert(bookie.id, bookie);
        self.all.sort_by_cached_key(|id, bookie| (bookie.name(), *id));
    }

    /// Notes that a bookie has shown that it has all its entries of a closed ledger, which overrules a mark.
    pub(crate) fn note_complete(&mut self, id: BookieId, ledger: &LedgerMetadata) {
        assert!(ledger.entry_count().is_some(), "the ledger is not closed");
        if let Some(bookie) = self.all.get_mut(&id) {
            bookie.incomplete.remove(&ledger.ledger);
        }
    }

    /// Notes that a bookie has not shown that its replica of a ledger is complete.
    pub(crate) fn note_incomplete(&mut self, id: BookieId, ledger: &LedgerMetadata) {
        // The ledger may name a bookie that the roster lacked when we read it. Such a bookie counts as down.
        let unlisted_bookie = || Bookie::new(id, RosterEntry::default(), BTreeMap::new());
        let bookie = self.all.entry(id).or_insert_with(unlisted_bookie);
        if let Err(index) = bookie.ledgers.binary_search(&ledger.ledger) {
            Arc::make_mut(&mut bookie.ledgers).insert(index, ledger.ledger);
            // This version is older than any ledger, and so proves nothing.
            bookie.record_versions.insert(index, MetadataVersion(0));
        }

        // All replicas of a bookie that is down count as unavailable anyway.
        if !bookie.is_down() {
            let missing = MissingEntries { bytes_max: replica_bytes(ledger, id) };
            bookie.incomplete.entry(ledger.ledger).or_insert(missing);
        }
    }

    /// Frees what only an audit needs. Another audit must read the replicas again.
    pub(crate) fn end_audit(&mut self) {
        for bookie in self.iter_mut() {
            bookie.record_versions = Vec::new();
        }
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Bookie> {
        self.all.values_mut()
    }

    /// Returns all bookies.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Bookie> + Clone {
        self.all.values()
    }

    /// Returns a bookie.
    pub fn get(&self, id: BookieId) -> Option<&Bookie> {
        self.all.get(&id)
    }

    /// Returns the bookies that are registered or have ledgers.
    pub fn in_use(&self) -> impl Iterator<Item = &Bookie> {
        self.iter().filter(|bookie| bookie.is_in_use())
    }

    /// Returns the roster as the responses correct it: a bookie that has not responded is down, and one with a fault
    /// of its disks is read-only.
    pub fn roster(&self) -> Roster {
        let corrected = |bookie: &Bookie| {
            let mut entry = RosterEntry { is_running: !bookie.is_down(), ..bookie.entry.clone() };

            // A bookie whose only fault is corrupt entries still accepts writes. For the others, the first fault, if
            // any, becomes the reason for being read-only.
            if entry.registration.read_only.is_none() && !bookie.is_only_corrupt {
                entry.registration.read_only = bookie.faults.first().cloned();
            }
            (bookie.id, entry)
        };
        Roster { bookies: self.iter().map(corrected).collect(), repair: self.repair }
    }

    pub(crate) fn is_decommissioned(&self, id: BookieId) -> bool {
        self.get(id).is_some_and(|bookie| bookie.is_decommissioned)
    }

    /// Like [`roster`](Self::roster), but a bookie that [may serve nothing](Bookie::is_out) does not run either. Ledgers
    /// are judged with this roster.
    pub fn serving_roster(&self) -> Roster {
        let is_out = |id| self.get(id).is_some_and(Bookie::is_out);
        self.roster().with(|id, entry| entry.is_running &= !is_out(id))
    }

    /// Returns the under-replicated ledgers, each with the bookies that are not available or are missing entries.
    pub fn under_replicated(&self) -> BTreeMap<LedgerId, BTreeSet<BookieId>> {
        let mut ledgers = BTreeMap::<_, BTreeSet<_>>::new();
        for bookie in self.iter() {
            for ledger in bookie.lacking() {
                ledgers.entry(ledger).or_default().insert(bookie.id);
            }
        }
        ledgers
    }

    /// Returns the replicas that a stop must not rely on: the [under-replicated](Self::under_replicated) ones, and all
    /// those of a bookie that could not rule out a rollback of the metastore.
    pub fn unproven(&self) -> BTreeMap<LedgerId, BTreeSet<BookieId>> {
        let mut ledgers = self.under_replicated();
        for bookie in self.iter().filter(|bookie| bookie.awaits_metastore) {
            for ledger in bookie.ledgers.iter() {
                ledgers.entry(*ledger).or_default().insert(bookie.id);
            }
        }
        ledgers
    }

    /// Returns the bookies whose replicas of a ledger are unavailable or incomplete.
    pub fn that_lack(&self, ledger: LedgerId) -> impl Iterator<Item = &Bookie> {
        self.iter().filter(move |bookie| bookie.lacks(ledger))
    }

    /// Returns the ledgers whose replicas on some of the bookies are missing entries, each with an upper bound on the
    /// missing payload bytes.
    pub fn incomplete(&self, is_included: fn(&Bookie) -> bool) -> BTreeMap<LedgerId, u64> {
        let mut bytes = BTreeMap::<_, u64>::new();
        for bookie in self.iter().filter(|bookie| is_included(bookie)) {
            for (ledger, missing) in &bookie.incomplete {
                *bytes.entry(*ledger).or_default() += missing.bytes_max;
            }
        }
        bytes
    }

    /// Names the bookies in use that are down, as in `bookie a:1 is down`. Returns `None` if there are none.
    pub fn describe_down(&self) -> Option<String> {
        let down: Vec<_> = self.in_use().filter(|it| it.is_gone()).map(Bookie::name).collect();
        (!down.is_empty()).then(|| format!("{} down", subject("bookie", &down)))
    }
}

impl Bookie {
    /// Creates a bookie from what the metastore knows. The fields for its responses stay empty until it is asked.
    pub(crate) fn new(
        id: BookieId,
        entry: RosterEntry,
        records: BTreeMap<LedgerId, ReplicaRecord>,
    ) -> Self {
        let mut bookie = Self {
            id,
            entry,
            ledgers: Arc::default(),
            incomplete: IncompleteReplicas::new(),
            unresponsive: None,
            faults: Vec::new(),
            is_only_corrupt: false,
            has_mirror: false,
            has_set_aside: false,
            why_unregistered: None,
            failed_repairs: None,
            is_refilling: false,
            exceptions: None,
            awaits_metastore: false,
            is_decommissioned: false,
            record_versions: Vec::new(),
        };
        for (ledger, record) in records {
            bookie.add_replica(ledger, record);
        }
        bookie
    }

    /// Reads the records of a bookie's replicas, a page at a time.
    async fn read(catalog: &Catalog, id: BookieId, entry: RosterEntry) -> Result<Self, Error> {
        let mut bookie = Self::read_without_replicas(catalog, id, entry).await?;
        bookie.read_replicas(catalog).await?;
        Ok(bookie)
    }

    async fn read_without_replicas(
        catalog: &Catalog,
        id: BookieId,
        entry: RosterEntry,
    ) -> Result<Self, Error> {
        let mut bookie = Self::new(id, entry, BTreeMap::new());
        if bookie.entry.is_drained && !bookie.entry.is_running {
            bookie.is_decommissioned = catalog.is_decommissioned(id).await?;
        }
        Ok(bookie)
    }

    async fn read_replicas(&mut self, catalog: &Catalog) -> Result<(), Error> {
        self.exceptions = None;
        let mut records = catalog.scan_replicas(self.id);
        while let Some((ledger, record)) = records.try_next().await? {
            self.add_replica(ledger, record);
        }
        Ok(())
    }

    fn add_replica(&mut self, ledger: LedgerId, record: ReplicaRecord) {
        // Scans return the ledgers in order, so this is the end.
        let index = self.ledgers.partition_point(|earlier| *earlier < ledger);
        Arc::make_mut(&mut self.ledgers).insert(index, ledger);
        self.record_versions.insert(index, record.version);
        if let Some(missing) = record.missing {
            self.incomplete.insert(ledger, missing);
        }
    }

    /// Returns how many ledgers name the bookie, including those that a check of the health has not read.
    pub fn ledger_count(&self) -> usize {
        let reported = self.exceptions.as_ref().map_or(0, |exceptions| exceptions.ledger_count);
        // The check may have read ledgers that are newer than the report.
        usize::try_from(reported).unwrap_or(usize::MAX).max(self.ledgers.len())
    }

    /// Returns whether a ledger names the bookie.
    pub fn has_replica_of(&self, ledger: LedgerId) -> bool {
        self.ledgers.binary_search(&ledger).is_ok()
    }

    /// Returns whether the bookie's replica of a ledger is unavailable or incomplete.
    pub fn lacks(&self, ledger: LedgerId) -> bool {
        if self.serves_replicas() {
            self.incomplete.contains_key(&ledger)
        } else {
            self.has_replica_of(ledger)
        }
    }

    /// Returns the ledgers that the bookie [lacks](Self::lacks).
    pub(crate) fn lacking(&self) -> Vec<LedgerId> {
        if self.serves_replicas() {
            self.incomplete.keys().copied().collect()
        } else {
            self.ledgers.to_vec()
        }
    }

    /// Returns whether the bookie's replica may be incomplete, or the bookie is down and may not return.
    pub(crate) fn is_suspect(&self, ledger: LedgerId) -> bool {
        if self.entry.is_running {
            self.incomplete.contains_key(&ledger)
        } else {
            self.entry.is_drained || self.entry.is_replaced
        }
    }

    /// Returns how messages refer to the bookie: by its address if known, otherwise by its id.
    pub fn name(&self) -> String {
        self.entry.registration.addresses.first().cloned().unwrap_or_else(|| self.id.to_string())
    }

    /// Returns the bookie's registration, unless that has expired.
    pub fn registration(&self) -> Option<&Registration> {
        self.entry.is_running.then_some(&self.entry.registration)
    }

    /// Returns whether the bookie is not registered, or has not responded.
    pub const fn is_down(&self) -> bool {
        !self.entry.is_running || self.unresponsive.is_some()
    }

    /// Returns whether a disk of the bookie hangs, has failed or is missing. The bookie does not say which ledgers that
    /// concerns.
    pub(crate) const fn has_disk_fault(&self) -> bool {
        !self.faults.is_empty() && !self.is_only_corrupt
    }

    /// Returns whether the bookie is down, or has a fault of a disk.
    pub const fn is_out(&self) -> bool {
        self.is_down() || self.has_disk_fault()
    }

    /// Returns whether the bookie is up, and has reported no fault.
    const fn serves_replicas(&self) -> bool {
        !self.is_down() && self.faults.is_empty()
    }

    /// Returns whether the bookie is up, has reported no fault, and has ruled out a rollback of the metastore.
    pub const fn is_available(&self) -> bool {
        self.serves_replicas() && !self.awaits_metastore
    }

    /// Returns whether the bookie can be chosen for new ledgers.
    pub const fn is_writable(&self) -> bool {
        !self.is_out() && self.entry.is_writable()
    }

    /// Returns an upper bound on the missing payload bytes.
    pub fn missing_bytes(&self) -> u64 {
        self.incomplete.values().map(|missing| missing.bytes_max).sum()
    }

    /// Returns why the bookie does not serve. One that was not asked is judged by its registration.
    pub(crate) fn absence(&self) -> Option<Absence> {
        let responds = if self.entry.is_running {
            self.unresponsive.is_none()
        } else {
            self.why_unregistered.is_some()
        };
        Absence::of(&self.entry, responds)
    }

    /// Returns whether the bookie is neither registered nor responding. Only then does a message call it down.
    pub(crate) fn is_gone(&self) -> bool {
        matches!(self.absence(), Some(Absence::Down | Absence::Replaced))
    }

    pub(crate) fn is_in_use(&self) -> bool {
        self.entry.is_running || !self.ledgers.is_empty()
    }

    /// Returns whether the metastore has a mark for the bookie's replica of a closed ledger, or proves it complete.
    pub(crate) fn has_verdict_on(&self, known: &VersionedLedger) -> bool {
        assert_eq!(self.record_versions.len(), self.ledgers.len(), "the audit has ended");
        let ledger = known.value.ledger;
        let Ok(index) = self.ledgers.binary_search(&ledger) else { return false };
        let record = ReplicaRecord {
            version: self.record_versions[index],
            missing: self.incomplete.get(&ledger).copied(),
        };
        record.missing.is_some() || record.proves(known)
    }
}
