//! A client that has taken the log over: the real writer, and its messages in transit.

use std::collections::{BTreeMap, VecDeque};

use inkfast_protocol::log::{OpenSegment, VersionedLog};
use inkfast_protocol::writer::{WriteError, Writer, WriterAction};
use inkfast_protocol::{Entry, EntryId, LedgerId, Refusal, Tenure, VersionedLedger};

use crate::store::Store;

pub(crate) struct Client {
    writer: Writer,
    pub(crate) log: VersionedLog,
    /// The position of the first entry of the writer's ledger.
    first: u64,
    /// The entries on their way to the bookie, each with its tenure.
    sent: VecDeque<(Tenure, Entry)>,
    acknowledgements: VecDeque<(Tenure, EntryId)>,
}

/// What the writer reports.
pub(crate) enum Event {
    /// All records before this position are confirmed.
    Confirmed(u64),
    Fenced,
}

impl Client {
    pub(crate) fn new(OpenSegment { log, ledger }: OpenSegment) -> Self {
        let first = log.value.last().first;
        let writer = Writer::new(&BTreeMap::new(), ledger.version, ledger.value).with_successors();
        Self { writer, log, first, sent: VecDeque::new(), acknowledgements: VecDeque::new() }
    }

    /// Returns the ids of the log and of the writer's epoch.
    pub(crate) fn ids(&self) -> (LedgerId, LedgerId) {
        (self.log.value.id, self.log.value.epoch)
    }

    /// Appends a record. Returns its position; none if the writer is fenced.
    pub(crate) fn append(&mut self, record: usize) -> Option<u64> {
        let entry = self.writer.append(record.to_string().as_bytes(), 0).ok()?;
        Some(self.first + entry.get())
    }

    /// Lets the oldest entry arrive at the bookie.
    pub(crate) fn store(&mut self, store: &mut Store) {
        let Some((tenure, entry)) = self.sent.pop_front() else { return };
        let (ledger, id) = (entry.header().ledger, entry.id());
        match store.ledgers.get_mut(&ledger).map(|ledger| ledger.add(entry)) {
            Some(true) => self.acknowledgements.push_back((tenure, id)),
            Some(false) => self.writer.on_refused(0, tenure, Refusal::Fenced),
            None => self.writer.on_refused(0, tenure, Refusal::Deleted),
        }
    }

    pub(crate) fn acknowledge(&mut self) {
        if let Some((tenure, entry)) = self.acknowledgements.pop_front() {
            self.writer.on_added(0, tenure, entry, entry);
        }
    }

    pub(crate) fn has_messages(&self) -> bool {
        !self.sent.is_empty() || !self.acknowledgements.is_empty()
    }

    pub(crate) fn on_taken_over(&mut self) {
        self.writer.abandon(WriteError::Fenced);
    }

    pub(crate) fn detach(&mut self) -> Option<VersionedLedger> {
        self.writer.detach()
    }

    pub(crate) fn continue_in(&mut self, OpenSegment { log, ledger }: OpenSegment) {
        self.first = log.value.last().first;
        self.log = log;
        self.writer.continue_in(&BTreeMap::new(), ledger);
    }

    /// Carries out the actions of the writer.
    pub(crate) fn events(&mut self, store: &Store) -> Vec<Event> {
        let mut events = Vec::new();
        while let Some(action) = self.writer.next_action() {
            match action {
                WriterAction::Send { run, places } => {
                    let tenures = places.iter().filter_map(|place| self.writer.tenure(place));
                    self.sent.extend(
                        tenures.flat_map(|tenure| run.entries().map(move |entry| (tenure, entry))),
                    );
                }
                WriterAction::Confirm(entry) => {
                    events.push(Event::Confirmed(self.first + entry.get() + 1));
                }
                WriterAction::ReadMetadata => match store.ledger(self.writer.metadata().ledger) {
                    Some(found) => self.writer.on_metadata(found.version, found.value),
                    None => self.writer.on_deleted(),
                },
                WriterAction::Fail(error) => {
                    assert_eq!(error, WriteError::Fenced);
                    events.push(Event::Fenced);
                }
                WriterAction::ChooseBookies | WriterAction::SendConfirmed { .. } => {}
                action => panic!("unexpected: {action:?}"),
            }
        }
        events
    }
}
