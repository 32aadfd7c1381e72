//! The writer, the recoveries, the bookies and the metastore, and the steps that change them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use inkfast_protocol::gate::Response;
use inkfast_protocol::recovery::{Recovery, RecoveryAction, Round};
use inkfast_protocol::replica::Span;
use inkfast_protocol::writer::{CasOutcome, Writer, WriterAction};
use inkfast_protocol::{
    BookieId, Entry, EntryId, LedgerState, Places, Refusal, Replication, Tenure,
};

use crate::bookie::Bookie;
use crate::fixtures::{bookie, entry, ledger};
use crate::messages::{MachineAction, Message, Request, RequestId, Session};
use crate::metastore::Metastore;

const ENTRIES_MAX: usize = 16;
const RECOVERIES_MAX: usize = 3;

#[derive(Clone)]
pub(crate) struct World {
    pub(crate) replication: Replication,
    pub(crate) metastore: Metastore,
    pub(crate) bookies: Vec<Bookie>,
    pub(crate) writer: Writer,
    pub(crate) recoveries: Vec<Recovery>,
    /// All requests so far, by id.
    pub(crate) requests: Vec<Rc<Request>>,
    /// The requests that are not answered and may still time out.
    pub(crate) open_requests: BTreeSet<RequestId>,
    /// The messages in transit, in the order in which they were sent.
    pub(crate) in_transit: Vec<Message>,
    /// The adds that have arrived in the run of an earlier one, and get its answer.
    pub(crate) packed: BTreeMap<RequestId, Vec<RequestId>>,
    /// The writer's add session for each place and tenure.
    pub(crate) streams: BTreeMap<(usize, Tenure), Session>,
    /// All appended entries, by id.
    pub(crate) appended: Vec<Entry>,
    pub(crate) confirmed: Option<EntryId>,
    /// The writer's appends have failed.
    pub(crate) failed: bool,
    /// The writer has returned its last action.
    pub(crate) ended: bool,
    /// A compare-and-set of the writer was rejected.
    pub(crate) full: bool,
    /// The recoveries that have requested a choice of bookies, with their rounds.
    pub(crate) choosing: BTreeSet<(usize, Round)>,
    /// The recoveries that wait for a retry.
    pub(crate) backing_off: BTreeSet<usize>,
    /// The recoveries that have begun to read, with their rounds.
    pub(crate) reading: BTreeSet<(usize, Round)>,
    /// The recoveries that have reported the end of the ledger.
    pub(crate) finished: BTreeSet<usize>,
    /// How many actions the machines have returned.
    pub(crate) action_count: usize,
    /// The latest recovery has closed the ledger.
    pub(crate) recovered: bool,
    /// A recovery's questions for the last add confirmed are sent. Otherwise they time out at once.
    pub(crate) asks_confirmed: bool,
}

impl World {
    /// Makes a world whose ledger begins while some bookies of its ensemble are away.
    pub(crate) fn new(replication: Replication, spares: usize, away: Places) -> Self {
        let metastore = Metastore::new(ledger(replication));
        let mut bookies: Vec<_> =
            (0..replication.ensemble() + spares).map(|_| Bookie::new()).collect();
        away.iter().for_each(|place| bookies[place].hung = true);
        let does_not_run = |place| (place, Refusal::Unknown("it does not run".to_owned()));
        let failed = away.iter().map(does_not_run).collect();
        let writer = Writer::new(&failed, metastore.version, metastore.metadata.clone());
        Self {
            replication,
            bookies,
            writer,
            metastore,
            recoveries: Vec::new(),
            requests: Vec::new(),
            open_requests: BTreeSet::new(),
            in_transit: Vec::new(),
            packed: BTreeMap::new(),
            streams: BTreeMap::new(),
            appended: Vec::new(),
            confirmed: None,
            failed: false,
            ended: false,
            full: false,
            choosing: BTreeSet::new(),
            backing_off: BTreeSet::new(),
            reading: BTreeSet::new(),
            finished: BTreeSet::new(),
            action_count: 0,
            recovered: false,
            asks_confirmed: true,
        }
    }

    pub(crate) fn append(&mut self) {
        self.stage();
        self.flush();
    }

    pub(crate) fn stage(&mut self) {
        if self.appended.len() < ENTRIES_MAX {
            self.stage_one();
        }
    }

    pub(crate) fn flush(&mut self) {
        self.writer.flush();
        self.take_actions();
    }

    pub(crate) fn append_one(&mut self) {
        self.stage_one();
        self.flush();
    }

    fn stage_one(&mut self) {
        let number = self.appended.len();
        // Each entry has other bytes and another length.
        let payload = vec![b'x'; number];
        if let Ok(id) = self.writer.stage(&payload, 0) {
            assert_eq!(index(id), number, "an entry id was skipped or reused");
            let before = self.appended.last().map_or(0, |last| last.header().length);
            let confirmed = self.confirmed.map(EntryId::get);
            let length = before + payload.len() as u64;
            self.appended.push(entry(id.get(), confirmed, length, &payload));
        }
        self.take_actions();
    }

    pub(crate) fn idle(&mut self) {
        self.writer.on_idle();
        self.take_actions();
    }

    /// Lets the bookie at a place learn the writer's last add confirmed at once, if it has a session.
    pub(crate) fn report_with_batch(&mut self, place: usize) {
        if let Some(confirmed) = self.confirmed
            && let Some(tenure) = self.writer.tenure(place)
            && let Some(session) = self.streams.get(&(place, tenure))
        {
            self.bookies[session.bookie]
                .report_confirmed(self.metastore.metadata.writer, confirmed);
        }
    }

    pub(crate) fn overdue(&mut self) {
        self.writer.on_overdue();
        self.take_actions();
    }

    pub(crate) fn close(&mut self) {
        self.writer.close();
        self.take_actions();
    }

    pub(crate) fn recover(&mut self) {
        if self.recoveries.len() < RECOVERIES_MAX {
            self.begin_recovery();
        }
    }

    pub(crate) fn begin_recovery(&mut self) {
        let Metastore { version, metadata, .. } = &self.metastore;
        self.recoveries.push(Recovery::new(*version, metadata.clone()));
        self.take_actions();
    }

    /// Retries one of the recoveries that wait for it.
    pub(crate) fn retry(&mut self, which: usize) {
        let count = self.backing_off.len().max(1);
        if let Some(r) = self.backing_off.iter().copied().nth(which % count) {
            self.retry_recovery(r);
        }
    }

    pub(crate) fn retry_recovery(&mut self, r: usize) {
        self.backing_off.remove(&r);
        self.recoveries[r].on_retry();
        self.take_actions();
    }

    /// Lets one of the recoveries reach its deadline.
    pub(crate) fn pass_deadline(&mut self, which: usize) {
        let count = self.recoveries.len().max(1);
        if let Some(recovery) = self.recoveries.get_mut(which % count) {
            recovery.on_deadline();
            self.take_actions();
        }
    }

    /// Chooses bookies for a recovery that has requested it, or for the writer at any time.
    pub(crate) fn choose(&mut self, which: usize, picks: &[usize]) {
        match self.choosing.iter().copied().nth(which % (self.choosing.len() + 1)) {
            Some((r, round)) => {
                let chosen = self.pick_bookies(self.recoveries[r].ensemble(), picks);
                self.choose_for_recovery(r, round, &chosen);
            }
            None => {
                let chosen = self.pick_bookies(self.ensemble(), picks);
                self.choose_for_writer(&chosen);
            }
        }
    }

    /// Lets the writer replace bookies, whether or not they have failed.
    pub(crate) fn replace(&mut self, picks: &[usize]) {
        let chosen = self.pick_bookies(self.ensemble(), picks);
        self.writer.replace(&chosen);
        self.take_actions();
    }

    /// Picks a bookie for each place: one outside the ensemble, its own one, any one, or none.
    fn pick_bookies(&self, ensemble: &[BookieId], picks: &[usize]) -> BTreeMap<usize, BookieId> {
        let ensemble: Vec<_> = ensemble.iter().map(number).collect();
        let spares: Vec<_> = (0..self.bookies.len()).filter(|n| !ensemble.contains(n)).collect();
        let mut chosen = BTreeMap::new();
        for (place, (own, pick)) in ensemble.into_iter().zip(picks).enumerate() {
            let which = pick / 8;
            let number = match pick % 8 {
                0 | 1 => continue,
                2 => own,
                3 => which % self.bookies.len(),
                _ => spares[which % spares.len()],
            };
            chosen.insert(place, bookie(number));
        }
        chosen
    }

    pub(crate) fn choose_for_writer(&mut self, chosen: &BTreeMap<usize, BookieId>) {
        self.writer.on_chosen(chosen);
        self.take_actions();
    }

    pub(crate) fn choose_for_recovery(
        &mut self,
        r: usize,
        round: Round,
        chosen: &BTreeMap<usize, BookieId>,
    ) {
        self.choosing.remove(&(r, round));
        self.recoveries[r].on_chosen(round, chosen);
        self.take_actions();
    }

    /// Returns the last ensemble that the writer knows.
    pub(crate) fn ensemble(&self) -> &[BookieId] {
        &self.writer.metadata().last_fragment().ensemble
    }

    /// Delivers a message. Returns false if there is none that can arrive.
    pub(crate) fn deliver(&mut self, which: usize) -> bool {
        let deliverable = self.deliverable();
        if !deliverable.is_empty() {
            let message = self.in_transit.remove(deliverable[which % deliverable.len()]);
            self.arrive(message);
        }
        !deliverable.is_empty()
    }

    /// Returns the indexes of the messages that can arrive next.
    pub(crate) fn deliverable(&self) -> Vec<usize> {
        let mut streams = BTreeSet::new();
        let mut taken = Vec::new();
        for (at, message) in self.in_transit.iter().enumerate() {
            let Message::Request(request) = message else {
                taken.push(at);
                continue;
            };
            let Request { bookie, stream, .. } = &*self.requests[*request];
            let is_first = stream.is_none_or(|stream| streams.insert(stream));
            if is_first && bookie.is_none_or(|bookie| !self.bookies[bookie].hung) {
                taken.push(at);
            }
        }
        taken
    }

    /// Loses a message. Later messages of the same stream still arrive, which is worse than a
    /// broken stream.
    pub(crate) fn lose(&mut self, which: usize) {
        if !self.in_transit.is_empty() {
            self.in_transit.remove(which % self.in_transit.len());
        }
    }

    /// Lets a request time out, or refuses it although the bookie may have executed it.
    pub(crate) fn time_out(&mut self, which: usize) {
        let waiting: Vec<_> = self.open_requests.iter().copied().collect();
        let kind = which % 8;
        let which = which / 8;
        if !waiting.is_empty() {
            let refusal = match kind {
                0 => Refusal::Fenced,
                1 => Refusal::ReadOnly("full".to_owned()),
                _ => Refusal::Unknown("no answer".to_owned()),
            };
            self.fail_request(waiting[which % waiting.len()], refusal);
        }
    }

    /// Lets a request to the metastore time out.
    pub(crate) fn time_out_metastore(&mut self, which: usize) {
        let of_metastore = |request: &RequestId| self.requests[*request].bookie.is_none();
        let waiting: Vec<_> = self.open_requests.iter().copied().filter(of_metastore).collect();
        if !waiting.is_empty() {
            self.fail_request(waiting[which % waiting.len()], Refusal::Unknown(String::new()));
        }
    }

    pub(crate) fn fail_request(&mut self, request: RequestId, refusal: Refusal) {
        match &self.requests[request].action {
            action if action.is_cas() => {
                self.arrive(Message::Cas(request, CasOutcome::Unknown));
            }
            MachineAction::Writer(WriterAction::ReadMetadata) => {
                self.open_requests.remove(&request);
                self.writer.on_metadata_unavailable();
            }
            // A recovery can only wait for the metadata.
            MachineAction::Recovery(_, RecoveryAction::ReadMetadata) => {}
            _ => self.arrive(Message::Bookie(request, Response::Refused(refusal))),
        }
        self.take_actions();
    }

    /// Rejects a compare-and-set of the writer for good. It must not have been executed before.
    pub(crate) fn reject_cas(&mut self) {
        let Some(&request) = self.open_requests.iter().find(|request| self.is_first_cas(**request))
        else {
            return;
        };
        let is_unsent = |message: &Message| matches!(message, Message::Request(t) if *t == request);
        if let Some(at) = self.in_transit.iter().position(is_unsent) {
            self.in_transit.remove(at);
            self.open_requests.remove(&request);
            self.full = true;
            self.writer.on_metastore_error("it is too large".to_owned());
            self.take_actions();
        }
    }

    /// Refuses a compare-and-set of the writer for now, without executing it.
    pub(crate) fn refuse_cas(&mut self) {
        let is_awaited_cas = |request: RequestId| {
            let action = &self.requests[request].action;
            self.open_requests.contains(&request)
                && matches!(action, MachineAction::Writer(WriterAction::Cas { .. }))
        };
        let is_refusable =
            |message: &Message| matches!(message, Message::Request(it) if is_awaited_cas(*it));
        let Some(at) = self.in_transit.iter().position(is_refusable) else { return };
        if let Message::Request(request) = self.in_transit.remove(at) {
            self.open_requests.remove(&request);
        }
        self.writer.on_cas_refused();
        self.take_actions();
    }

    /// Returns whether the request is the writer's first compare-and-set with this metadata.
    fn is_first_cas(&self, request: RequestId) -> bool {
        let action = |request: RequestId| match &self.requests[request].action {
            MachineAction::Writer(action @ WriterAction::Cas { .. }) => Some(action),
            _ => None,
        };
        action(request).is_some() && (0..request).all(|before| action(before) != action(request))
    }

    pub(crate) fn sync(&mut self, which: usize) {
        let unsynced: Vec<_> =
            (0..self.bookies.len()).filter(|&b| self.bookies[b].is_unsynced()).collect();
        if !unsynced.is_empty() {
            self.sync_one(unsynced[which % unsynced.len()]);
        }
    }

    pub(crate) fn sync_one(&mut self, bookie: usize) {
        let responses = self.bookies[bookie].sync();
        self.send(bookie, responses);
    }

    pub(crate) fn hang(&mut self, which: usize) {
        let bookie = which % self.bookies.len();
        self.bookies[bookie].hung ^= true;
    }

    pub(crate) fn fill(&mut self, which: usize) {
        let bookie = which % self.bookies.len();
        let is_full = self.bookies[bookie].capacity == 0;
        self.bookies[bookie].capacity = if is_full { usize::MAX } else { 0 };
    }

    pub(crate) fn restart(&mut self, which: usize) {
        let bookie = which % self.bookies.len();
        self.bookies[bookie].restart();
    }

    /// Rolls the disk of a bookie back to an earlier state.
    pub(crate) fn roll_back(&mut self, which: usize) {
        let bookie = which % self.bookies.len();
        let end = which / self.bookies.len() % (self.appended.len() + 1);
        self.bookies[bookie].roll_back(EntryId::new(end as u64));
    }

    /// Lets a bookie in limbo fetch its entries and leave the limbo, if the protocol allows that.
    pub(crate) fn refill(&mut self, which: usize) {
        let in_limbo: Vec<_> =
            (0..self.bookies.len()).filter(|&b| self.bookies[b].in_limbo).collect();
        let Some(&to) = in_limbo.get(which % in_limbo.len().max(1)) else { return };
        let metadata = &self.metastore.metadata;
        let Some(end) = metadata.refill_end(bookie(to), self.bookies[to].resumes_at) else {
            return;
        };
        let spans = metadata.replica(bookie(to)).spans.into_iter();
        let due = spans
            .flat_map(|it| Span { end: it.end.min(end), ..it }.entries(self.replication, it.first));
        let copy = |entry| self.bookies.iter().find_map(|bookie| bookie.entry(entry)).cloned();
        let Some(entries) = due.map(copy).collect() else { return };
        let is_open = metadata.state == LedgerState::Open;
        let responses = self.bookies[to].copy(self.metastore.metadata.writer, entries);
        self.send(to, responses);
        self.bookies[to].leave_limbo(is_open);
    }

    /// Copies a complete fragment's entries of one place to another bookie, and gives it the place.
    pub(crate) fn rereplicate(&mut self, which: usize) {
        let fragments = &self.metastore.metadata.fragments;
        let end = match self.metastore.metadata.state {
            LedgerState::Closed { last, .. } => Some(EntryId::after(last)),
            LedgerState::Open | LedgerState::InRecovery => None,
        };
        let firsts_of_next = fragments.iter().skip(1).map(|next| next.first).chain(end);
        let complete: Vec<_> = fragments.iter().zip(firsts_of_next).enumerate().collect();
        if complete.is_empty() {
            return;
        }
        let (at, (fragment, end)) = complete[which % complete.len()];
        let which = which / complete.len();
        let ensemble: Vec<_> = fragment.ensemble.iter().map(number).collect();
        let others: Vec<_> = (0..self.bookies.len()).filter(|n| !ensemble.contains(n)).collect();
        let place = which % ensemble.len();
        let to = others[which / ensemble.len() % others.len()];
        let mut entries = Vec::new();
        for entry in fragment.first.get()..end.get() {
            let write_set: Vec<_> = self.replication.write_set(entry).collect();
            if write_set.contains(&place) {
                let copy = |p: &usize| self.bookies[ensemble[*p]].entry(EntryId::new(entry));
                // Without a copy, which a rollback may have lost, nothing is moved.
                let Some(copy) = write_set.iter().find_map(copy) else { return };
                entries.push(copy.clone());
            }
        }
        let responses = self.bookies[to].copy(self.metastore.metadata.writer, entries);
        self.send(to, responses);
        self.metastore.swap(at, place, bookie(to));
    }
}

/// Returns the number of a bookie.
pub(crate) fn number(bookie: &BookieId) -> usize {
    usize::try_from(bookie.0.as_u128()).unwrap()
}

pub(crate) fn index(entry: EntryId) -> usize {
    usize::try_from(entry.get()).unwrap()
}
