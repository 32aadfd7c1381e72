//! A model of a cluster: its catalog, and what each bookie stores.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use inkfast::Bytes;
use inkfast_catalog::deleted_ids::{DeletedIds, is_unambiguous};
use inkfast_catalog::directories::DirectoryState;
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::{CatalogGuard, Cookie, Key, Kind, Registration, restored};
use inkfast_metastore::guard::Guard;
use inkfast_metastore::memory::MemoryRows;
use inkfast_metastore::state::{self, StateError};
use inkfast_metastore::{KeyValue, Scan, Version, Write};
use inkfast_protocol::log::{GAP, Link, LogMetadata, Segment};
use inkfast_protocol::messages::{FragmentDescriptor, Holding, LedgerLabel};
use inkfast_protocol::{
    BookieId, EntryId, LedgerId, LedgerMetadata, LedgerState, Replication, WriterId,
};
use prost::Message;
use uuid::Uuid;

use crate::test_support::bookie;

#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) catalog: Snapshot,
    pub(super) next_id: u64,
    /// The revision at which the last era has begun.
    pub(super) era_start: u64,
    pub(super) replication: Replication,
    /// Decides which bookies the next ledger gets.
    pub(super) turn: usize,
    pub(super) bookies: Vec<Bookie>,
    /// All records that were ever confirmed.
    pub(super) records: Vec<Record>,
    /// The ledgers that an admin has deleted, and that no later writer has found in its log.
    pub(super) deleted: BTreeSet<WriterId>,
    /// Whether hours pass before each mirror, so that deletion records are folded, and tombstones forgotten.
    pub(super) forgets: bool,
}

#[derive(Clone)]
pub(super) struct Bookie {
    pub(super) id: BookieId,
    pub(super) journal: Uuid,
    pub(super) is_running: bool,
    pub(super) is_refilling: bool,
    pub(super) has_short_journal: bool,
    /// Whether it fails after its first response to a recovery.
    pub(super) fails: bool,
    pub(super) has_refused_rollback: bool,
    pub(super) mirror: Option<Rc<Snapshot>>,
    pub(super) set_aside: Vec<Rc<Snapshot>>,
    /// The bookie's replicas. In the model, the `sample` of a holding lists all its entries.
    pub(super) replicas: BTreeMap<LedgerId, Holding>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) log: &'static str,
    pub(super) position: u64,
    pub(super) ledger: LedgerId,
    pub(super) writer: WriterId,
    pub(super) entry: u64,
}

impl Cluster {
    /// Returns a cluster whose bookies have not started yet.
    pub(super) fn new(bookies: usize, replication: Replication, turn: usize) -> Self {
        let catalog = Snapshot { registered: Some(BTreeSet::new()), ..Snapshot::default() };
        let (bookies, (records, deleted)) =
            ((1..=bookies).map(Bookie::new).collect(), Default::default());
        let mut cluster = Self {
            catalog,
            next_id: 0,
            era_start: 0,
            replication,
            turn,
            bookies,
            records,
            deleted,
            forgets: false,
        };
        cluster.begin_era();
        cluster
    }

    pub(super) fn begin_era(&mut self) {
        let entry = |key: &str, value: &Bytes, version| KeyValue {
            key: key.to_owned(),
            value: value.clone(),
            version: Version::new(version),
            lease: None,
        };
        let read =
            |key: &str| Ok(self.catalog.keys.get(key).map(|it| entry(key, it, self.era_start)));
        let writes = CatalogGuard.begin_era(self.catalog.revision + 1, &read).unwrap().writes;
        let [Write::Put { key, value, .. }] = &writes[..] else { unreachable!() };
        self.catalog.revision += 1;
        self.era_start = self.catalog.revision;
        let eras = Snapshot::of_backup(Version::new(0), vec![entry(key, value, self.era_start)]);
        self.catalog.keys.extend(eras.keys);
    }

    pub(super) fn put(&mut self, key: Key, value: impl Into<Bytes>) {
        self.catalog.revision += 1;
        self.catalog.keys.insert(key.into(), value.into());
    }

    /// Lets the running bookies catch up with the catalog.
    pub(super) fn mirror(&mut self) {
        if self.forgets {
            self.fold_and_forget();
        }
        let mirror = Rc::new(self.catalog.clone());
        self.bookies
            .iter_mut()
            .filter(|it| it.is_running)
            .for_each(|it| it.mirror = Some(Rc::clone(&mirror)));
    }

    /// Folds the deletion records, and lets the running bookies forget the tombstones that the deleted ids replace.
    fn fold_and_forget(&mut self) {
        let first_since_restore = self.catalog.first_ledger_since_restore();
        let mut ids = DeletedIds::of(&self.catalog);
        self.catalog.keys.retain(|key, _| match Key::parse(key) {
            Some(Key::Deleted(ledger)) if is_unambiguous(ledger, first_since_restore) => {
                ids.insert(ledger);
                false
            }
            _ => true,
        });
        ids.write(&mut self.catalog);

        for bookie in self.bookies.iter_mut().filter(|it| it.is_running) {
            let highest = bookie.replicas.keys().next_back().copied();
            bookie.replicas.retain(|&ledger, replica| {
                let is_replaced =
                    ids.contains(ledger) && is_unambiguous(ledger, first_since_restore);
                !(replica.deleted && is_replaced && Some(ledger) < highest)
            });
        }
    }

    pub(super) fn start(&mut self, index: usize) {
        let (history, bookie) = (self.catalog.history(), &mut self.bookies[index]);
        let is_lost = |it: &mut Rc<Snapshot>| {
            it.history().point().first_ledger < history.point().first_ledger
                && history.backup_revision.is_some_and(|backup| backup < it.revision)
        };
        bookie.set_aside.extend(bookie.mirror.take_if(is_lost));
        bookie.is_running = true;
        let (id, journal, addresses) = (bookie.id, bookie.journal, vec![bookie.address()]);
        self.catalog.registered.get_or_insert_default().insert(id);
        self.put(
            Key::Cookie(id),
            Cookie { name: "bookie".to_owned(), formatted_at_ms: 1 }.encode_to_vec(),
        );
        self.put(
            Key::LastRegistration(id),
            Registration { addresses, ..Registration::default() }.encode_to_vec(),
        );
        self.put(
            Key::Directory(id, journal),
            DirectoryState { durable_batch: 1, ..DirectoryState::default() }.encode_to_vec(),
        );
    }

    pub(super) fn stop(&mut self, index: usize) {
        self.bookies[index].is_running = false;
        self.catalog.revision += 1;
        self.catalog.registered.get_or_insert_default().remove(&self.bookies[index].id);
    }

    pub(super) fn remove(&mut self, index: usize) {
        let id = self.bookies[index].id;
        self.catalog.keys.retain(|key, _| Key::parse(key).and_then(|it| it.bookie()) != Some(id));
        self.put(Key::Decommissioned(id), Vec::new());
    }

    /// Takes a log over, and confirms two records. Only an ack quorum has the second one.
    pub(super) fn write(&mut self, name: &'static str) {
        let mut running =
            Vec::from_iter((0..self.bookies.len()).filter(|it| self.bookies[*it].is_running));
        if running.len() < self.replication.ensemble() {
            return;
        }
        let turn = self.turn % running.len();
        running.rotate_left(turn);
        running.truncate(self.replication.ensemble());
        let (id, writer) = (
            LedgerId::new(self.next_id).unwrap(),
            WriterId(Uuid::from_u128(self.records.len() as u128)),
        );
        self.next_id += 1;
        let ensemble = running.iter().map(|it| self.bookies[*it].id).collect();
        let ledger = LedgerMetadata {
            log: Some(name.to_owned()),
            ..LedgerMetadata::new(id, writer, self.replication, ensemble)
        };
        let log = match log(&self.catalog, name) {
            Some(log) => self.continue_log(log, id),
            None => LogMetadata::new(&ledger),
        };
        self.put(Key::Ledger(id), ledger.encode().unwrap());
        self.put(Key::Log(name.to_owned()), log.encode().unwrap());
        let label = Some(LedgerLabel::new(
            &ledger,
            Some(Link { revision: self.catalog.revision, ..log.link() }),
        ));
        let fragment = Some(FragmentDescriptor {
            label,
            ..FragmentDescriptor::new(self.replication, ledger.last_fragment())
        });
        for (place, index) in running.into_iter().enumerate() {
            let last = u64::from(place < self.replication.ack_quorum());
            let (writer, fragment) = (Some(writer.0.as_bytes().to_vec()), fragment.clone());
            let replica = Holding {
                ledger: id.get(),
                writer,
                fragment,
                last: Some(last),
                sample: (0..=last).collect(),
                ..Holding::default()
            };
            assert!(self.bookies[index].replicas.insert(id, replica).is_none());
        }
        let record = |entry| Record {
            log: name,
            position: log.last().first + entry,
            ledger: id,
            writer,
            entry,
        };
        self.records.extend([0, 1].map(record));
    }

    fn continue_log(&mut self, mut log: LogMetadata, next: LedgerId) -> LogMetadata {
        let mut last = ledger(&self.catalog, log.last().ledger).unwrap();
        last.state = LedgerState::Closed { last: Some(EntryId::new(1)), length: 0 };
        self.put(Key::Ledger(last.ledger), last.encode().unwrap());
        for segment in log.segments.iter().filter_map(|it| ledger(&self.catalog, it.ledger)) {
            self.deleted.remove(&segment.writer);
        }
        let gap = log.restored.take().is_some();
        let first = log.last().first + 2 + GAP * u64::from(gap);
        log.segments.push(Segment { ledger: next, first, epoch: next, gap, created_at_ms: 0 });
        LogMetadata { epoch: next, ..log }
    }

    /// Deletes the first segment of a log if it has a later one, or else the whole log.
    pub(super) fn delete(&mut self, name: &str, is_whole: bool) {
        let Some(mut log) = log(&self.catalog, name) else { return };
        let count = if is_whole { log.segments.len() } else { usize::from(log.segments.len() > 1) };
        for Segment { ledger: id, .. } in Vec::from_iter(log.segments.drain(..count)) {
            let metadata = ledger(&self.catalog, id).unwrap();
            self.catalog.keys.remove(&Key::Ledger(id).to_string());
            self.put(Key::Deleted(id), metadata.encode().unwrap());
            self.deleted.insert(metadata.writer);
            for replica in self
                .bookies
                .iter_mut()
                .filter(|it| it.is_running)
                .filter_map(|it| it.replicas.get_mut(&id))
            {
                *replica = Holding { ledger: id.get(), deleted: true, ..Holding::default() };
            }
        }
        match is_whole {
            true => drop(self.catalog.keys.remove(&Key::Log(name.to_owned()).to_string())),
            false => self.put(Key::Log(name.to_owned()), log.encode().unwrap()),
        }
    }

    /// Lets a bookie fetch its replicas of the ledgers that the catalog knows. It cannot finish if one is lost.
    pub(super) fn refill(&mut self, index: usize) {
        let id = self.bookies[index].id;
        for ledger in ledgers(&self.catalog)
            .iter()
            .filter(|it| it.bookies().contains(&id))
            .map(|it| it.ledger)
        {
            let mut copies = self
                .bookies
                .iter()
                .filter(|it| it.is_running)
                .filter_map(|it| it.replicas.get(&ledger));
            match copies.find(|it| it.last == Some(1)).cloned() {
                Some(copy) => drop(self.bookies[index].replicas.insert(ledger, copy)),
                None => self.bookies[index].is_refilling = true,
            }
        }
    }

    /// Moves a bookie's replica of each closed ledger, if a running bookie has the entries and another one is spare.
    pub(super) fn move_replicas(&mut self, index: usize) {
        let source = self.bookies[index].id;
        for mut metadata in
            ledgers(&self.catalog).into_iter().filter(|it| it.entry_count().is_some())
        {
            let (id, ensemble) = (metadata.ledger, &mut metadata.fragments[0].ensemble);
            let running = || self.bookies.iter().enumerate().filter(|it| it.1.is_running);
            let copy = running()
                .filter_map(|it| it.1.replicas.get(&id))
                .find(|it| it.last == Some(1))
                .cloned();
            let target = running().find(|it| !ensemble.contains(&it.1.id)).map(|it| it.0);
            if let Some(((copy, target), place)) =
                copy.zip(target).zip(ensemble.iter_mut().find(|it| **it == source))
            {
                *place = self.bookies[target].id;
                self.bookies[target].replicas.insert(id, copy);
                // After a restore from a backup alone, the source of a move does not erase its replica.
                if self.catalog.history().backup_revision.is_none() {
                    self.bookies[index].replicas.remove(&id);
                }
                self.put(Key::Ledger(id), metadata.encode().unwrap());
            }
        }
    }

    /// Replaces the metastore by a new one, at which the running bookies register.
    pub(super) fn replace_metastore(&mut self, catalog: Snapshot) {
        self.next_id = catalog.history().point().first_ledger;
        self.catalog = Snapshot { registered: Some(BTreeSet::new()), ..catalog };
        self.begin_era();
        for index in 0..self.bookies.len() {
            if self.bookies[index].is_running {
                self.start(index);
            }
        }
        self.mirror();
    }

    pub(super) fn restore_backup(&mut self, backup: &Snapshot) {
        let first_number = self.catalog.history().point().first_ledger + (1 << 40);
        self.replace_metastore(new_metastore(first_number, |rows| {
            restored::write(backup.clone(), ledgers(backup).into_iter(), rows)?;
            restored::fence_writers(rows)?;
            restored::note_backup(rows, backup.revision)
        }));
    }
}

impl Bookie {
    fn new(number: usize) -> Self {
        Self {
            id: bookie(number),
            journal: Uuid::nil(),
            is_running: false,
            is_refilling: false,
            has_short_journal: false,
            fails: false,
            has_refused_rollback: false,
            mirror: None,
            set_aside: Vec::new(),
            replicas: BTreeMap::new(),
        }
    }

    pub(super) fn address(&self) -> String {
        format!("bookie-{}", self.id.0.as_u128())
    }

    pub(super) fn replace_disk(&mut self) {
        (self.journal, self.replicas, self.mirror, self.set_aside) =
            (Uuid::max(), BTreeMap::new(), None, Vec::new());
        // A bookie records its refusal in a file on its disk.
        self.has_refused_rollback = false;
    }

    pub(super) fn has(&self, record: &Record) -> bool {
        let replica = self.replicas.get(&record.ledger);
        replica.is_some_and(|it| {
            it.writer.as_deref() == Some(record.writer.0.as_bytes())
                && it.sample.contains(&record.entry)
        })
    }
}

/// Returns the catalog of a new metastore, which is set up in the same way as by the restore commands.
pub(super) fn new_metastore(
    first_number: u64,
    fill: impl FnOnce(&mut MemoryRows) -> Result<(), StateError>,
) -> Snapshot {
    let mut rows = MemoryRows::default();
    state::leap(&mut rows, first_number).unwrap();
    fill(&mut rows).unwrap();
    let page = state::scan(&rows, &Scan::new("")).unwrap();
    assert!(!page.more);
    Snapshot::of_backup(page.revision, page.entries)
}

pub(super) fn log(catalog: &Snapshot, name: &str) -> Option<LogMetadata> {
    catalog
        .keys
        .get(&Key::Log(name.to_owned()).to_string())
        .map(|it| LogMetadata::decode(it).unwrap())
}

pub(super) fn ledger(catalog: &Snapshot, id: LedgerId) -> Option<LedgerMetadata> {
    catalog.keys.get(&Key::Ledger(id).to_string()).map(|it| LedgerMetadata::decode(it).unwrap())
}

fn ledgers(catalog: &Snapshot) -> Vec<LedgerMetadata> {
    catalog.of_kind(Kind::Ledger).map(|it| LedgerMetadata::decode(it.1).unwrap()).collect()
}
