//! The requests of the machines, and the messages in transit between them, the bookies and the
//! metastore.

use std::rc::Rc;

use bytes::Bytes;
use inkfast_protocol::admission::Decision;
use inkfast_protocol::gate::{AddSource, Response};
use inkfast_protocol::recovery::{RecoveryAction, Round};
use inkfast_protocol::writer::{CasOutcome, WriteError, WriterAction};
use inkfast_protocol::{
    Entry, EntryId, LedgerMetadata, LedgerState, MetadataVersion, Places, Refusal, Run, RunBuilder,
    Tenure,
};

use crate::metastore::Metastore;
use crate::world::{World, index, number};

/// The index of a request.
pub(crate) type RequestId = usize;

/// An action of a machine that needs an answer.
#[derive(Debug, Hash)]
pub(crate) struct Request {
    pub(crate) action: MachineAction,
    /// The bookie that had the place when the request was sent, or `None` for the metastore.
    pub(crate) bookie: Option<usize>,
    pub(crate) stream: Option<Stream>,
}

/// Requests that arrive in the order in which they were sent: from the writer or from one round of
/// a recovery, to a place in a tenure.
pub(crate) type Stream = (Option<(usize, Round)>, usize, Tenure);

/// An add session of the writer.
#[derive(Clone, Hash)]
pub(crate) struct Session {
    pub(crate) bookie: usize,
    resumes_at: EntryId,
    /// How many sessions the writer had opened to that bookie before.
    predecessors: usize,
    /// The process of the bookie that it has reached. It ends with that process.
    process: Option<usize>,
}

#[derive(Clone, Debug, Hash)]
pub(crate) enum MachineAction {
    /// The writer sends an entry to a place.
    Add(usize, Tenure, Entry),
    /// The writer sends its last add confirmed.
    ReportConfirmed(EntryId),
    Writer(WriterAction),
    Recovery(usize, RecoveryAction),
}

impl MachineAction {
    pub(crate) const fn is_cas(&self) -> bool {
        matches!(
            self,
            Self::Writer(WriterAction::Cas { .. }) | Self::Recovery(_, RecoveryAction::Cas { .. })
        )
    }

    const fn entry(&self) -> Option<&Entry> {
        match self {
            Self::Add(.., entry) | Self::Recovery(_, RecoveryAction::WriteBack { entry, .. }) => {
                Some(entry)
            }
            _ => None,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Message {
    Request(RequestId),
    Bookie(RequestId, Response),
    Copy(RequestId, Entry),
    Cas(RequestId, CasOutcome),
    Metadata(RequestId, MetadataVersion, LedgerMetadata),
    /// The metadata that a process of a bookie has read for its admission.
    Admission {
        bookie: usize,
        process: usize,
        metadata: LedgerMetadata,
    },
}

impl World {
    pub(crate) fn arrive(&mut self, message: Message) {
        match message {
            Message::Request(request) => {
                // Every other add takes those behind it along.
                self.execute(request, request.is_multiple_of(2));
            }
            Message::Bookie(request, response) => self.on_response(request, response),
            Message::Admission { bookie, process, metadata } => {
                if self.bookies[bookie].process == process {
                    self.bookies[bookie].on_metadata(&metadata);
                }
            }
            Message::Copy(request, entry) => {
                self.open_requests.remove(&request);
                if let MachineAction::Recovery(r, RecoveryAction::Read { round, .. }) =
                    self.requests[request].action
                {
                    self.recoveries[r].on_copy(round, entry);
                }
            }
            // The request has timed out, so its answer is ignored.
            Message::Cas(request, _) | Message::Metadata(request, ..)
                if !self.open_requests.remove(&request) => {}
            Message::Cas(request, outcome) => match self.requests[request].action {
                MachineAction::Recovery(r, _) => self.recoveries[r].on_cas(outcome),
                _ => self.writer.on_cas(outcome),
            },
            Message::Metadata(request, version, metadata) => match self.requests[request].action {
                MachineAction::Recovery(r, _) => self.recoveries[r].on_metadata(version, metadata),
                _ => self.writer.on_metadata(version, metadata),
            },
        }
        self.take_actions();
    }

    /// Executes a request on its bookie or in the metastore. If `may_pack`, an add takes those behind it in its stream
    /// along, as a run.
    pub(crate) fn execute(&mut self, request: RequestId, may_pack: bool) {
        let number = request as u64;
        let Some(at) = self.requests[request].bookie else {
            return self.execute_in_metastore(request);
        };
        let run = self.pack(request, at, may_pack);
        if let MachineAction::Add(place, tenure, _) = self.requests[request].action {
            self.connect_session(place, tenure);
        }
        let (action, bookie) = (&self.requests[request].action, &mut self.bookies[at]);
        let by = self.metastore.metadata.writer;
        let responses = match action {
            MachineAction::Add(place, tenure, entry) => {
                let session = &self.streams[&(*place, *tenure)];
                if session.process != Some(bookie.process) {
                    let reset = Response::Refused(Refusal::Unknown("reset".to_owned()));
                    return self.send(at, vec![(number, reset)]);
                }
                match bookie.admit(entry.header().ledger, session.resumes_at) {
                    Decision::Accept => bookie.add(
                        number,
                        &AddSource::Writer { id: by, fragment: Bytes::new() },
                        run.unwrap(),
                    ),
                    // The read takes too long for this session.
                    Decision::ReadState => {
                        let (process, metadata) = (bookie.process, self.metastore.metadata.clone());
                        self.in_transit.push(Message::Admission { bookie: at, process, metadata });
                        vec![(number, Response::Refused(Refusal::Unknown("timed out".to_owned())))]
                    }
                }
            }
            MachineAction::Recovery(_, RecoveryAction::WriteBack { .. }) => bookie.add(
                number,
                &AddSource::Replica { id: by, fragment: Bytes::new() },
                run.unwrap(),
            ),
            MachineAction::ReportConfirmed(confirmed) => {
                return bookie.report_confirmed(by, *confirmed);
            }
            MachineAction::Recovery(_, RecoveryAction::AskConfirmed { .. }) => {
                // This response has the same form as that to a fence.
                let last_add_confirmed = bookie.last_add_confirmed();
                vec![(number, Response::Fenced { last_add_confirmed })]
            }
            // A read fences as well.
            _ => bookie.fence(number),
        };
        self.send(at, responses);
    }

    /// Lets a session reach the current process of its bookie, unless it has reached one already.
    ///
    /// The writer's sessions to a bookie are opened in order on one connection, so the earlier ones reach that process
    /// too. Their adds may still arrive late, but never at a later process.
    fn connect_session(&mut self, place: usize, tenure: Tenure) {
        let Session { bookie, predecessors, .. } = self.streams[&(place, tenure)];
        let process = self.bookies[bookie].process;
        for session in self.streams.values_mut() {
            if session.bookie == bookie && session.predecessors <= predecessors {
                session.process.get_or_insert(process);
            }
        }
    }

    /// Returns the entry of an add, or its run.
    fn pack(&mut self, request: RequestId, bookie: usize, may_pack: bool) -> Option<Run> {
        let is_new = |entry: &&Entry| self.bookies[bookie].entry(entry.id()).is_none();
        let (first, stream) =
            (self.requests[request].action.entry()?, self.requests[request].stream);
        let mut builder = RunBuilder::default();
        builder.push_entry(first.clone(), |_| unreachable!("entries are small"));
        let may_pack = may_pack && is_new(&first);
        let (mut packed, mut finished) = (Vec::new(), None);
        for message in self.in_transit.iter().filter(|_| may_pack) {
            let &Message::Request(later) = message else { continue };
            if self.requests[later].stream != stream {
                continue;
            }
            let Some(entry) = self.requests[later].action.entry().filter(is_new) else { break };
            builder.push_entry(entry.clone(), |run| finished = Some(run));
            if finished.is_some() {
                break;
            }
            packed.push(later);
        }
        self.in_transit.retain(|it| !matches!(it, Message::Request(id) if packed.contains(id)));
        if !packed.is_empty() {
            self.packed.insert(request, packed);
        }
        finished.or_else(|| builder.finish())
    }

    fn execute_in_metastore(&mut self, request: RequestId) {
        let action = &self.requests[request].action;
        let response = match action {
            MachineAction::Writer(WriterAction::Cas { version, metadata })
            | MachineAction::Recovery(_, RecoveryAction::Cas { version, metadata }) => {
                let is_by_writer = matches!(action, MachineAction::Writer(_));
                let outcome = self.metastore.compare_and_set(*version, metadata, is_by_writer);
                Message::Cas(request, outcome)
            }
            _ => {
                let Metastore { version, metadata, .. } = &self.metastore;
                Message::Metadata(request, *version, metadata.clone())
            }
        };
        self.in_transit.push(response);
    }

    /// Sends the answers of a bookie. A read is answered when its fence is durable.
    pub(crate) fn send(&mut self, bookie: usize, responses: Vec<(u64, Response)>) {
        for (number, response) in responses {
            let request = usize::try_from(number).unwrap();
            // The others get their own answers, except that a writer's acknowledgement may cover them.
            let packed = self.packed.get(&request).into_iter().flatten();
            self.in_transit.extend(packed.map(|other| Message::Bookie(*other, response.clone())));
            let message = match (&self.requests[request].action, response) {
                (
                    MachineAction::Recovery(_, RecoveryAction::Read { entry, .. }),
                    Response::Fenced { .. },
                ) => match self.bookies[bookie].entry(*entry) {
                    Some(copy) => Message::Copy(request, copy.clone()),
                    None => {
                        let missing = self.bookies[bookie].missing_entry();
                        Message::Bookie(request, Response::Refused(missing))
                    }
                },
                (_, response) => Message::Bookie(request, response),
            };
            self.in_transit.push(message);
        }
    }

    /// Passes a bookie's answer to the machine that sent the request.
    fn on_response(&mut self, request: RequestId, response: Response) {
        self.open_requests.remove(&request);
        match self.requests[request].action.clone() {
            MachineAction::Add(place, tenure, entry) => match response {
                Response::Refused(refusal) => self.writer.on_refused(place, tenure, refusal),
                _ => {
                    let packed = self.packed.get(&request).map_or(0, Vec::len) as u64;
                    let last = EntryId::new(entry.id().get() + packed);
                    self.writer.on_added(place, tenure, entry.id(), last);
                }
            },
            MachineAction::ReportConfirmed(_) | MachineAction::Writer(_) => {
                panic!("{response:?} is no answer to this action")
            }
            MachineAction::Recovery(r, action) => self.on_recovery_answer(r, action, response),
        }
    }

    fn on_recovery_answer(&mut self, r: usize, action: RecoveryAction, response: Response) {
        let recovery = &mut self.recoveries[r];
        match (action, response) {
            (RecoveryAction::Fence { round, place, .. }, Response::Refused(refusal)) => {
                recovery.on_fence_refused(round, place, refusal);
            }
            (
                RecoveryAction::Fence { round, place, .. },
                Response::Fenced { last_add_confirmed },
            ) => {
                recovery.on_fenced(round, place, last_add_confirmed);
            }
            (RecoveryAction::AskConfirmed { round, place, .. }, response) => {
                let confirmed = match response {
                    Response::Fenced { last_add_confirmed } => last_add_confirmed,
                    _ => None,
                };
                recovery.on_late_confirmed(round, place, confirmed);
            }
            (RecoveryAction::Read { round, place, entry, .. }, Response::Refused(refusal)) => {
                recovery.on_read_refused(round, place, entry, refusal);
            }
            (
                RecoveryAction::WriteBack { round, place, tenure, .. },
                Response::Refused(refusal),
            ) => {
                recovery.on_write_refused(round, place, tenure, refusal);
            }
            (RecoveryAction::WriteBack { round, place, tenure, entry, .. }, Response::Added) => {
                recovery.on_written(round, place, tenure, entry.id()..=entry.id());
            }
            (action, response) => panic!("{response:?} is no answer to {action:?}"),
        }
    }

    /// Carries out the actions of all machines.
    pub(crate) fn take_actions(&mut self) {
        while let Some(action) = self.writer.next_action() {
            self.action_count += 1;
            self.take_writer_action(action);
        }
        for r in 0..self.recoveries.len() {
            while let Some(action) = self.recoveries[r].next_action() {
                self.action_count += 1;
                self.take_recovery_action(r, action);
            }
        }
    }

    fn take_writer_action(&mut self, action: WriterAction) {
        assert!(!self.ended, "{action:?} came after the last action");
        match action {
            WriterAction::Send { run, places } => run.entries().for_each(|entry| {
                let write_set = self.writer.metadata().replication.write_set(entry.id().get());
                self.send_to(
                    write_set.filter(|place| places.contains(*place)).collect(),
                    |place, tenure| MachineAction::Add(place, tenure, entry.clone()),
                );
            }),
            WriterAction::SendConfirmed { confirmed, places } => {
                self.send_to(places, |_, _| MachineAction::ReportConfirmed(confirmed));
            }
            WriterAction::Cas { .. } | WriterAction::ReadMetadata => {
                self.ask(MachineAction::Writer(action), None, None);
            }
            WriterAction::Confirm(entry) => {
                assert!(!self.failed, "{entry} was confirmed after the appends had failed");
                assert!(Some(entry) > self.confirmed, "{entry} was confirmed before");
                self.confirmed = Some(entry);
            }
            WriterAction::Fail(error) => {
                assert!(!self.failed, "the appends have failed twice");
                self.failed = true;
                self.check_fenced(&error);
            }
            WriterAction::ChooseBookies => {}
            WriterAction::NeedLedger(_) => unreachable!("the ledger belongs to no log"),
            WriterAction::Closed { last } => {
                let end = self.metastore.end;
                assert!(matches!(end, Some(LedgerState::Closed { last: end, .. }) if end == last));
                self.ended = true;
            }
            WriterAction::NotClosed(error) => {
                self.ended = true;
                self.check_fenced(&error);
            }
        }
    }

    /// Sends an action of the writer to each of some places.
    fn send_to(&mut self, places: Places, action: impl Fn(usize, Tenure) -> MachineAction) {
        for place in places.iter() {
            let tenure = self.writer.tenure(place).expect("its bookie gets entries");
            let stands_there = number(&self.ensemble()[place]);
            let resumes_at = EntryId::after(self.writer.last_add_confirmed());
            let predecessors = self.streams.values().filter(|it| it.bookie == stands_there).count();
            let session = Session { bookie: stands_there, resumes_at, predecessors, process: None };
            let bookie = self.streams.entry((place, tenure)).or_insert(session).bookie;
            self.ask(action(place, tenure), Some(bookie), Some((None, place, tenure)));
        }
    }

    /// Checks that the writer reports a takeover only if there was one.
    fn check_fenced(&self, error: &WriteError) {
        let is_open = self.metastore.metadata.state == LedgerState::Open;
        assert!(*error != WriteError::Fenced || !is_open, "fenced without a takeover");
    }

    fn take_recovery_action(&mut self, r: usize, action: RecoveryAction) {
        if let RecoveryAction::Read { round, .. } = action
            && self.reading.insert((r, round))
        {
            self.check_fence(self.recoveries[r].ensemble());
        }
        match action {
            RecoveryAction::Done(_, metadata) => {
                assert_eq!(Some(metadata.state), self.metastore.end, "another end");
                self.finished.insert(r);
                self.recovered |= r + 1 == self.recoveries.len();
            }
            RecoveryAction::Fail(_) => {}
            RecoveryAction::Backoff => {
                assert!(self.backing_off.insert(r), "a second backoff was requested");
            }
            // Reads far beyond the last append find nothing, and would only take steps.
            RecoveryAction::Read { entry, .. } if index(entry) > self.appended.len() => {}
            RecoveryAction::ChooseBookies { round } => {
                assert!(self.choosing.insert((r, round)), "a second choice was requested");
            }
            // A late response to the fence has the same effect, so a question that times out at once hides no state.
            RecoveryAction::AskConfirmed { round, place, .. } if !self.asks_confirmed => {
                self.recoveries[r].on_late_confirmed(round, place, None);
            }
            RecoveryAction::Fence { bookie, .. }
            | RecoveryAction::Read { bookie, .. }
            | RecoveryAction::AskConfirmed { bookie, .. } => {
                self.ask(MachineAction::Recovery(r, action), Some(number(&bookie)), None);
            }
            RecoveryAction::WriteBack { round, place, tenure, bookie, .. } => {
                let stream = (Some((r, round)), place, tenure);
                self.ask(MachineAction::Recovery(r, action), Some(number(&bookie)), Some(stream));
            }
            RecoveryAction::Cas { .. } | RecoveryAction::ReadMetadata => {
                self.ask(MachineAction::Recovery(r, action), None, None);
            }
        }
    }

    fn ask(&mut self, action: MachineAction, bookie: Option<usize>, stream: Option<Stream>) {
        let request = self.requests.len();
        if !matches!(action, MachineAction::ReportConfirmed(_)) {
            self.open_requests.insert(request);
        }
        self.requests.push(Rc::new(Request { action, bookie, stream }));
        self.in_transit.push(Message::Request(request));
    }
}
