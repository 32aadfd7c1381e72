//! Progress: after any schedule, a recovery or the writer must finish once there are no more
//! faults.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_protocol::recovery::RecoveryAction;
use inkfast_protocol::{BookieId, Places, Refusal};

use crate::bookie::Bookie;
use crate::fixtures::bookie;
use crate::messages::{MachineAction, RequestId};
use crate::world::{World, number};

/// The most deliveries until the machine must have finished.
const DELIVERIES_MAX: usize = 20_000;

/// The condition of a bookie while a recovery runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BookieCondition {
    /// It does not answer, if enough other bookies of the ensemble do.
    Hung,
    /// It accepts this number of adds before its disk is full.
    Capacity(usize),
}

/// The bookies that are chosen for vacant places.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Candidates {
    /// Bookies outside the ensemble.
    Spares,
    /// The bookies that had the places, unless they are full or have refused permanently.
    Returning,
    /// No bookies, as long as an ack quorum is left.
    None,
}

impl World {
    /// Runs a recovery to its end, after appending `more` entries.
    ///
    /// Some bookies of the last ensemble may hang, some may become full, and some requests may time
    /// out. `conditions` begins with the bookies of the last ensemble. `picks` determines the order
    /// of the messages.
    pub(crate) fn recover_without_faults(
        &mut self,
        conditions: &[BookieCondition],
        candidates: Candidates,
        more: usize,
        picks: &[usize],
    ) {
        self.repair_bookies();
        (0..more).for_each(|_| self.append_one());
        let ensemble = &self.metastore.metadata.last_fragment().ensemble;
        let ensemble: Vec<_> = ensemble.iter().map(number).collect();
        let spares = (0..self.bookies.len()).filter(|number| !ensemble.contains(number));
        let in_order: Vec<_> = ensemble.iter().copied().chain(spares).collect();
        for (at, (number, condition)) in in_order.into_iter().zip(conditions).enumerate() {
            match condition {
                BookieCondition::Hung => self.bookies[number].hung = at < ensemble.len(),
                BookieCondition::Capacity(adds) => self.bookies[number].capacity = *adds,
            }
        }
        self.recovered = false;
        let r = self.recoveries.len();
        self.begin_recovery();
        for (step, &pick) in picks.iter().cycle().take(DELIVERIES_MAX).enumerate() {
            if self.recovered {
                return;
            }
            // The writer may still change the ensemble.
            self.limit_hung_bookies();
            match pick % 32 {
                0..8 => self.sync(pick / 32),
                8..12 => self.find_bookies_for_recovery(r, candidates),
                // A timeout alone decides nothing, but if they never stopped, no answer would
                // count.
                12..15 if step < picks.len() => self.time_out_bookie(r, pick / 32),
                _ => {
                    if !self.deliver(pick / 32) && !self.sync_all() {
                        self.unblock_recovery(r, candidates);
                    }
                }
            }
            self.check();
        }
        panic!("the recovery did not end");
    }

    /// Chooses bookies for a recovery that has requested it.
    fn find_bookies_for_recovery(&mut self, r: usize, candidates: Candidates) {
        if let Some(&(_, round)) = self.choosing.iter().find(|(seeker, _)| *seeker == r) {
            let recovery = &self.recoveries[r];
            let vacant = recovery.vacant_places();
            let ensemble = recovery.ensemble().to_vec();
            let refused = recovery.excluded_bookies();
            let chosen = self.find(candidates, vacant, &ensemble, &refused);
            self.choose_for_recovery(r, round, &chosen);
        }
    }

    /// Unblocks a recovery: chooses bookies, retries, or lets a request time out.
    fn unblock_recovery(&mut self, r: usize, candidates: Candidates) {
        if self.choosing.iter().any(|(seeker, _)| *seeker == r) {
            return self.find_bookies_for_recovery(r, candidates);
        }
        if self.backing_off.contains(&r) {
            return self.retry_recovery(r);
        }
        let hung = self.requests_of_recovery(r).first().copied().expect("the recovery is stuck");
        self.fail_request(hung, Refusal::Unknown("no answer".to_owned()));
    }

    /// Lets a recovery's request time out. The bookie may still answer it.
    fn time_out_bookie(&mut self, r: usize, which: usize) {
        let waiting = self.requests_of_recovery(r);
        if !waiting.is_empty() {
            self.fail_request(waiting[which % waiting.len()], Refusal::Unknown("late".to_owned()));
        }
    }

    /// Returns the open requests of a recovery.
    fn requests_of_recovery(&self, r: usize) -> Vec<RequestId> {
        let is_its = |request: &RequestId| match self.requests[*request].action {
            MachineAction::Recovery(of, _) => of == r,
            _ => false,
        };
        self.open_requests.iter().copied().filter(is_its).collect()
    }

    /// Lets bookies of the last ensemble answer again, until in every write set the hung ones are
    /// fewer than Qa and at most Qw - Qa.
    fn limit_hung_bookies(&mut self) {
        let [write, ack] = [self.replication.write_quorum(), self.replication.ack_quorum()];
        let mut hung = Places::default();
        for (place, bookie) in self.metastore.metadata.last_fragment().ensemble.iter().enumerate() {
            let bookie = &mut self.bookies[number(bookie)];
            if !bookie.hung {
                continue;
            }
            hung.insert(place);
            let too_many = (0..self.replication.ensemble() as u64).any(|entry| {
                let write_set = self.replication.write_set(entry);
                write_set.filter(|&p| hung.contains(p)).count() > (ack - 1).min(write - ack)
            });
            if too_many {
                hung.remove(place);
                bookie.hung = false;
            }
        }
    }

    /// Appends `more` entries while an ack quorum answers, waits until all are confirmed or have
    /// failed, and closes the ledger.
    pub(crate) fn write_without_faults(
        &mut self,
        candidates: Candidates,
        more: usize,
        picks: &[usize],
    ) {
        self.repair_bookies();
        (0..more).for_each(|_| self.append_one());
        for pick in picks {
            match pick % 32 {
                0..8 => self.sync(pick / 32),
                8..12 => self.fail_youngest(),
                12 => {
                    self.find_bookies_for_writer(Candidates::Spares);
                }
                _ => {
                    self.deliver(pick / 32);
                }
            }
            self.check();
        }
        self.fail_youngest();
        let all = |world: &Self| world.confirmed == world.appended.last().map(|e| e.id());
        self.run_writer_until(candidates, |world| world.failed || all(world));
        self.close();
        self.run_writer_until(candidates, |world| world.ended);
    }

    fn run_writer_until(&mut self, candidates: Candidates, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..DELIVERIES_MAX {
            if is_done(self) {
                return;
            }
            self.sync_all();
            if !self.deliver(0) {
                self.unblock_writer(candidates);
            }
            self.check();
        }
        panic!("the writer did not end");
    }

    /// Unblocks the writer: chooses bookies, or lets a request time out whose answer was lost.
    fn unblock_writer(&mut self, candidates: Candidates) {
        // A lost request to the metastore times out even while a bookie keeps failing and returning.
        let is_to_metastore = |request: &RequestId| {
            matches!(self.requests[*request].action, MachineAction::Writer(_))
        };
        if let Some(lost) = self.open_requests.iter().copied().find(is_to_metastore) {
            return self.fail_request(lost, Refusal::Unknown("lost".to_owned()));
        }
        if self.find_bookies_for_writer(candidates) {
            return;
        }
        match self.open_requests.iter().copied().find(|request| self.can_fail(*request)) {
            Some(lost) => self.fail_request(lost, Refusal::Unknown("lost".to_owned())),
            // The writer cannot change the ensemble any more.
            None if self.full => self.overdue(),
            None => panic!("the writer is stuck"),
        }
    }

    /// Chooses bookies for the writer if it has requested it. Returns whether it has accepted any.
    fn find_bookies_for_writer(&mut self, candidates: Candidates) -> bool {
        if !self.writer.is_choosing() {
            return false;
        }
        let vacant = self.writer.vacant_places();
        let ensemble = self.ensemble().to_vec();
        let refused = self.writer.excluded_bookies().clone();
        let chosen = self.find(candidates, vacant, &ensemble, &refused);
        self.choose_for_writer(&chosen);
        self.writer.vacant_places() != vacant
    }

    /// Returns whether a request can time out.
    fn can_fail(&self, request: RequestId) -> bool {
        !matches!(
            self.requests[request].action,
            MachineAction::Recovery(_, RecoveryAction::ReadMetadata)
        )
    }

    /// Lets the bookie hang whose place has changed most often, if the writer can continue without
    /// it.
    fn fail_youngest(&mut self) {
        let tenures: BTreeMap<_, _> = self.streams.keys().copied().collect();
        let vacant = self.writer.vacant_places();
        let is_spare = |place: usize| {
            let vacant = vacant.iter().chain([place]).collect::<Places>();
            self.replication.is_writable_on(vacant.complement())
        };
        let live = tenures.into_iter().filter(|(place, _)| !vacant.contains(*place));
        let youngest = live.filter(|(place, _)| is_spare(*place)).max_by_key(|(_, tenure)| *tenure);
        if let Some((place, tenure)) = youngest {
            self.bookies[self.streams[&(place, tenure)].bookie].hung = true;
            self.writer.on_refused(place, tenure, Refusal::Unknown("unreachable".to_owned()));
            self.take_actions();
        }
    }

    /// Writes one record to disk on every bookie. Returns whether there was any.
    fn sync_all(&mut self) -> bool {
        let is_unsynced = self.bookies.iter().any(Bookie::is_unsynced);
        (0..self.bookies.len()).for_each(|number| self.sync_one(number));
        is_unsynced
    }

    fn repair_bookies(&mut self) {
        for bookie in &mut self.bookies {
            bookie.hung = false;
            bookie.capacity = usize::MAX;
        }
    }

    /// Returns healthy bookies for the vacant places, and adds new bookies if there are not enough.
    fn find(
        &mut self,
        candidates: Candidates,
        vacant: Places,
        ensemble: &[BookieId],
        refused: &BTreeSet<BookieId>,
    ) -> BTreeMap<usize, BookieId> {
        let mut chosen = BTreeMap::new();
        let takes_adds =
            |place: &usize| !vacant.contains(*place) && !refused.contains(&ensemble[*place]);
        let live = (0..ensemble.len()).filter(takes_adds).collect();
        if matches!(candidates, Candidates::None) && self.replication.is_writable_on(live) {
            return chosen;
        }
        for place in vacant.iter() {
            let own = ensemble[place];
            let own_bookie = &mut self.bookies[number(&own)];
            if matches!(candidates, Candidates::Returning)
                && !refused.contains(&own)
                && own_bookie.capacity > 0
            {
                own_bookie.hung = false;
                chosen.insert(place, own);
                continue;
            }
            let is_well = |number: &usize| {
                self.bookies.get(*number).is_none_or(|bookie| bookie.capacity > 0 && !bookie.hung)
            };
            let is_in_use = |bookie: &BookieId| {
                ensemble.contains(bookie) || chosen.values().any(|other| other == bookie)
            };
            let mut spares = (0..).filter(is_well).map(bookie);
            let spare = spares.find(|spare| !is_in_use(spare) && !refused.contains(spare));
            chosen.extend(spare.map(|spare| (place, spare)));
        }
        let most = chosen.values().map(number).max().unwrap_or(0);
        if most >= self.bookies.len() {
            self.bookies.resize_with(most + 1, Bookie::new);
        }
        chosen
    }
}
