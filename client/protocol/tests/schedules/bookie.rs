//! A bookie: the real gate, a disk, and a log whose records become durable one by one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use inkfast_protocol::admission::{Admission, Decision};
use inkfast_protocol::gate::{AddSource, Gate, GateAction, Record, RequestId, Response, Stored};
use inkfast_protocol::{Entry, EntryId, LedgerId, LedgerMetadata, Refusal, Run, WriterId};

/// The request id of re-replicated entries, whose answers are ignored.
const COPY: RequestId = RequestId::MAX;

#[derive(Clone, Hash)]
pub(crate) struct Bookie {
    pub(crate) hung: bool,
    /// The number of adds until the disk is full.
    pub(crate) capacity: usize,
    /// How often the bookie has restarted.
    pub(crate) process: usize,
    /// Where the writer has resumed in its latest session with this process.
    pub(crate) resumes_at: Option<EntryId>,
    admission: Admission,
    gate: Gate,
    pub(crate) disk: Disk,
    log: VecDeque<Record>,
    /// A client has received the answer that the ledger is fenced.
    pub(crate) has_reported_fence: bool,
    /// The disk was rolled back, and is not refilled yet: entries may be missing.
    pub(crate) in_limbo: bool,
    /// The entries that were lost with that, until the limbo ends.
    lost: BTreeSet<EntryId>,
}

#[derive(Clone, Default, Hash)]
pub(crate) struct Disk {
    entries: BTreeMap<EntryId, Entry>,
    writer: Option<WriterId>,
    pub(crate) fenced: bool,
}

type Responses = Vec<(RequestId, Response)>;

impl Bookie {
    pub(crate) fn new() -> Self {
        let gate = Gate::new(false, None, None);
        let disk = Disk::default();
        Self {
            hung: false,
            capacity: usize::MAX,
            process: 0,
            resumes_at: None,
            admission: Admission::default(),
            gate,
            disk,
            log: VecDeque::new(),
            has_reported_fence: false,
            in_limbo: false,
            lost: BTreeSet::new(),
        }
    }

    /// Decides about the session of a writer's add.
    pub(crate) fn admit(&mut self, ledger: LedgerId, resumes_at: EntryId) -> Decision {
        let decision = self.admission.decide(ledger);
        if decision == Decision::Accept {
            self.resumes_at = self.resumes_at.max(Some(resumes_at));
        }
        decision
    }

    /// Takes the metadata that this process has requested for the admission.
    pub(crate) fn on_metadata(&mut self, metadata: &LedgerMetadata) {
        self.admission.on_state(metadata.ledger, Some(metadata.state));
    }

    /// Adds an entry, or a run of which no entry is on disk.
    pub(crate) fn add(&mut self, request: RequestId, source: &AddSource, run: Run) -> Responses {
        let Some(capacity) = self.capacity.checked_sub(1) else {
            return vec![(request, Response::Refused(Refusal::ReadOnly("full".to_owned())))];
        };
        self.capacity = capacity;
        let stored = match self.disk.entries.get(&run.first()) {
            None => Stored::Nothing,
            Some(stored) if stored.encoded() == run.bytes() => Stored::Same,
            Some(_) => Stored::Other,
        };
        self.gate.on_add(request, source, run.into(), stored);
        let written = self.log.len();
        let responses = self.responses();
        let is_refused = self.log.len() == written;
        assert!(
            !source.is_writer() || !self.has_reported_fence || is_refused,
            "a fence was forgotten"
        );
        responses
    }

    pub(crate) fn report_confirmed(&mut self, by: WriterId, confirmed: EntryId) {
        let writer = AddSource::Writer { id: by, fragment: Bytes::new() };
        self.gate.on_confirmed(&writer, confirmed);
    }

    pub(crate) fn fence(&mut self, request: RequestId) -> Responses {
        self.gate.on_fence(request);
        self.responses()
    }

    /// Stores re-replicated entries on disk.
    pub(crate) fn copy(&mut self, writer: WriterId, entries: Vec<Entry>) -> Responses {
        let source = AddSource::Replica { id: writer, fragment: Bytes::new() };
        let mut responses = Vec::new();
        for entry in entries {
            self.capacity = self.capacity.saturating_add(1);
            responses.append(&mut self.add(COPY, &source, entry.into()));
        }
        while self.is_unsynced() {
            responses.append(&mut self.sync());
        }
        responses.retain(|(request, _)| *request != COPY);
        responses
    }

    pub(crate) fn is_unsynced(&self) -> bool {
        !self.log.is_empty()
    }

    pub(crate) fn entry(&self, id: EntryId) -> Option<&Entry> {
        self.disk.entries.get(&id)
    }

    /// Returns the answer for an entry that is not on disk.
    pub(crate) fn missing_entry(&self) -> Refusal {
        if self.in_limbo { Refusal::Unknown("limbo".to_owned()) } else { Refusal::Absent }
    }

    /// Returns the entries that were on disk before it was rolled back.
    pub(crate) const fn lost(&self) -> &BTreeSet<EntryId> {
        &self.lost
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.disk.entries.values()
    }

    pub(crate) fn last_add_confirmed(&self) -> Option<EntryId> {
        self.gate.last_add_confirmed()
    }

    /// Writes the next record of the log to disk.
    pub(crate) fn sync(&mut self) -> Responses {
        let Some(record) = self.log.pop_front() else { return Vec::new() };
        match &record {
            Record::Entries(batch) => {
                for entry in batch.entries() {
                    let other = self.disk.entries.insert(entry.id(), entry);
                    assert_eq!(other, None, "an entry was overwritten");
                }
            }
            Record::Writer { id, .. } => {
                let other = self.disk.writer.replace(*id);
                assert_eq!(other, None, "a writer was recorded before");
            }
            Record::Fence => self.disk.fenced = true,
            Record::Tombstone => unreachable!("no ledger is deleted here"),
        }
        self.gate.on_durable(&record);
        self.responses()
    }

    pub(crate) fn restart(&mut self) {
        self.log.clear();
        self.process += 1;
        self.resumes_at = None;
        self.admission = Admission::after_restart(LedgerId::MAX);
        let confirmed = self.entries().filter_map(|e| e.header().last_add_confirmed).max();
        self.gate = Gate::new(self.disk.fenced, self.disk.writer, confirmed);
    }

    /// Restarts with an earlier state of the disk, which has only the entries below `end`.
    pub(crate) fn roll_back(&mut self, end: EntryId) {
        self.lost.extend(self.disk.entries.split_off(&end).into_keys());
        self.disk.fenced = false;
        self.in_limbo = true;
        self.restart();
    }

    /// Ends the limbo. In an open ledger, lost entries no longer excuse a missing copy. Otherwise a recovery may
    /// still name the bookie for write-backs that it has lost, and the bookie fetches them after the close.
    pub(crate) fn leave_limbo(&mut self, is_open: bool) {
        self.in_limbo = false;
        if is_open {
            self.lost.clear();
        }
    }

    pub(crate) fn check(&self, ledger: LedgerId) {
        let is_fenced = self.gate.is_fenced() || self.admission.decide(ledger) != Decision::Accept;
        assert!(!self.has_reported_fence || is_fenced, "a fence was forgotten");
    }

    fn responses(&mut self) -> Responses {
        let mut responses = Vec::new();
        while let Some(action) = self.gate.next_action() {
            match action {
                GateAction::Write(record) => self.log.push_back(record),
                GateAction::Response(request, response) => {
                    self.has_reported_fence |= matches!(response, Response::Fenced { .. });
                    responses.push((request, response));
                }
            }
        }
        responses
    }
}
