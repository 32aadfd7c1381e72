//! The clients, their operations, and the steps that change them.

use inkfast_protocol::LedgerId;
use inkfast_protocol::log::{
    Deletion, Fate, Fates, LogError, LogOperation, LogRequest, LogResponse, LogStep, OpenSegment,
    Roll, Settlement, TakeOver, Trim,
};
use inkfast_protocol::writer::CasOutcome;

use crate::client::{Client, Event};
use crate::oracle::Oracle;
use crate::store::Store;

const CLIENTS_MAX: usize = 4;
const OPERATIONS_MAX: usize = 6;
const RECORDS_MAX: usize = 30;
/// More requests than operations need without faults.
const REQUESTS_MAX: usize = 5000;

#[derive(Default)]
pub(crate) struct World {
    pub(crate) store: Store,
    clients: Vec<Client>,
    operations: Vec<(Operation, LogRequest)>,
    oracle: Oracle,
}

enum Operation {
    TakeOver(TakeOver),
    /// On the condition that the last writer has this epoch; with none, that there is no log.
    TakeOverAfter(Option<LedgerId>, TakeOver),
    /// Of a client.
    Roll(usize, Roll),
    Settle(usize, Settlement),
    /// With its position, until it has read the log that this refers to.
    Trim(Option<u64>, Trim),
    Delete(Deletion),
}

/// How an operation has ended.
enum Ended {
    TakenOver(Result<OpenSegment, LogError>),
    TakenOverAfter(Option<LedgerId>, Result<OpenSegment, LogError>),
    Rolled(usize, Result<OpenSegment, LogError>),
    Settled(usize, Fates),
    Other,
}

impl World {
    pub(crate) fn take_over(&mut self) {
        if self.clients.len() < CLIENTS_MAX {
            self.begin(Operation::TakeOver(TakeOver::new()));
        }
    }

    /// Takes the log over from the present writer only.
    pub(crate) fn take_over_after(&mut self) {
        if self.clients.len() < CLIENTS_MAX {
            let epoch = self.store.epoch();
            self.begin(Operation::TakeOverAfter(epoch, TakeOver::after(epoch)));
        }
    }

    pub(crate) fn trim(&mut self, before: usize) {
        let before = before as u64 % 16;
        self.begin(Operation::Trim(Some(before), Trim::new(before)));
    }

    pub(crate) fn trim_known(&mut self, which: usize) {
        self.with_client(which, |world, client| {
            let ((log, _), before) = (world.clients[client].ids(), which as u64 / 16 % 16);
            world.oracle.on_trim(log, before);
            world.begin(Operation::Trim(None, Trim::of(log, before)));
        });
    }

    pub(crate) fn end_segment(&mut self, is_delayed: bool) {
        let Some(last) = self.store.log.as_ref().map(|log| log.value.last().ledger) else { return };
        match self.store.end_last_segment() {
            Some(transaction) if is_delayed => self.store.delay(transaction),
            Some(transaction) => assert_ne!(self.store.commit(&transaction), CasOutcome::Lost),
            None => drop(self.store.recover(last)),
        }
    }

    pub(crate) fn delete(&mut self) {
        self.oracle.may_be_deleted = true;
        self.begin(Operation::Delete(Deletion::new()));
    }

    pub(crate) fn append(&mut self, which: usize) {
        if self.oracle.next() < RECORDS_MAX {
            self.with_client(which, Self::append_by);
        }
    }

    fn append_by(&mut self, client: usize) {
        let client = &mut self.clients[client];
        if let Some(position) = client.append(self.oracle.next()) {
            self.oracle.on_append(client.ids(), position, &self.store);
        }
    }

    pub(crate) fn store_record(&mut self, which: usize) {
        self.with_client(which, |world, client| world.clients[client].store(&mut world.store));
    }

    pub(crate) fn acknowledge(&mut self, which: usize) {
        self.with_client(which, |world, client| world.clients[client].acknowledge());
    }

    pub(crate) fn roll(&mut self, which: usize) {
        self.with_client(which, |world, client| {
            let is_rolling = |(operation, _): &(Operation, _)| {
                matches!(operation, Operation::Roll(of, _) if *of == client)
            };
            if world.operations.len() >= OPERATIONS_MAX || world.operations.iter().any(is_rolling) {
                return;
            }
            let next = world.store.prepare_ledger();
            if let Some(closed) = world.clients[client].detach() {
                let roll = Roll::new(world.clients[client].log.clone(), closed, next);
                world.begin(Operation::Roll(client, roll));
            }
        });
    }

    pub(crate) fn force_end(&mut self, which: usize) {
        self.oracle.may_lose |= self.store.force_end(which);
    }

    pub(crate) fn restore(&mut self) {
        self.oracle.may_lose = true;
        self.store.restore();
    }

    /// Executes the request of an operation, and passes it the answer.
    pub(crate) fn respond(&mut self, which: usize) {
        if self.operations.is_empty() {
            return;
        }
        let which = which % self.operations.len();
        let (operation, request) = &mut self.operations[which];
        if let (Operation::Trim(before, _), Some(log)) = (&mut *operation, &self.store.log)
            && let Some(before) = before.take()
        {
            self.oracle.on_trim(log.value.id, before);
        }
        let needs_end = !matches!(operation, Operation::Delete(_)) || Deletion::NEEDS_END;
        let recover = if needs_end { Store::recover } else { Store::fence };
        let response = match &*request {
            LogRequest::ReadLog => LogResponse::Log(self.store.log.clone()),
            LogRequest::ReadLedgers(ids) => {
                LogResponse::Ledgers(ids.iter().filter_map(|id| self.store.ledger(*id)).collect())
            }
            LogRequest::Recover(id) => match recover(&mut self.store, *id) {
                Some(closed) => LogResponse::Ledgers(closed.into_iter().collect()),
                // It takes several steps.
                None => return,
            },
            LogRequest::CheckBookies => LogResponse::BookiesRegistered,
            LogRequest::PrepareLedger => LogResponse::Prepared(self.store.prepare_ledger()),
            LogRequest::Commit(transaction) => {
                LogResponse::Committed(self.store.commit(transaction))
            }
            LogRequest::DeleteCursors(_) => LogResponse::CursorsDeleted,
        };
        self.on_response(which, response);
    }

    /// Executes a transaction, and leaves it without an answer.
    pub(crate) fn lose_answer(&mut self, which: usize) {
        if let Some(which) = self.any_commit(which) {
            let LogRequest::Commit(transaction) = &self.operations[which].1 else { return };
            self.store.commit(transaction);
            self.on_response(which, LogResponse::Committed(CasOutcome::Unknown));
        }
    }

    /// Leaves a transaction without an answer. It may be executed later.
    pub(crate) fn delay(&mut self, which: usize) {
        if let Some(which) = self.any_commit(which) {
            let LogRequest::Commit(transaction) = &self.operations[which].1 else { return };
            self.store.delay(transaction.as_ref().clone());
            self.on_response(which, LogResponse::Committed(CasOutcome::Unknown));
        }
    }

    pub(crate) fn check(&mut self) {
        self.oracle.check(&self.store);
    }

    /// Ends all operations without faults. Then a new writer must get a record confirmed.
    pub(crate) fn finish(mut self) {
        self.run_until_idle();
        let before = self.clients.len();
        self.begin(Operation::TakeOver(TakeOver::new()));
        self.run_until_idle();
        assert_eq!(self.clients.len(), before + 1, "the log was not taken over");
        self.with_client(before, Self::append_by);
        self.run_until_idle();
        for client in &self.clients {
            let (_, epoch) = client.ids();
            assert!(!self.oracle.has_open_appends(epoch), "an append was never answered");
        }
    }

    fn run_until_idle(&mut self) {
        for _ in 0..REQUESTS_MAX {
            for client in 0..self.clients.len() {
                while self.clients[client].has_messages() {
                    self.store_record(client);
                    self.acknowledge(client);
                }
            }
            if self.operations.is_empty() {
                return;
            }
            self.respond(0);
            self.check();
        }
        panic!("the operations did not end");
    }

    fn begin(&mut self, mut operation: Operation) {
        if self.operations.len() < OPERATIONS_MAX {
            let (request, _) = operation.step(None);
            self.operations.extend(request.map(|request| (operation, request)));
        }
    }

    fn any_commit(&self, which: usize) -> Option<usize> {
        let is_commit = |at: &usize| matches!(self.operations[*at].1, LogRequest::Commit(_));
        let commits: Vec<_> = (0..self.operations.len()).filter(is_commit).collect();
        commits.get(which % commits.len().max(1)).copied()
    }

    fn on_response(&mut self, which: usize, response: LogResponse) {
        let (operation, request) = &mut self.operations[which];
        let (next, ended) = operation.step(Some(response));
        if let Some(next) = next {
            *request = next;
            return;
        }
        self.operations.remove(which);
        match ended {
            Ended::TakenOver(Ok(segment)) => self.clients.push(Client::new(segment)),
            Ended::TakenOverAfter(before, Ok(segment)) => {
                let found = self.store.epoch_before(segment.log.value.epoch);
                assert_eq!(found, before, "another client had taken the log over");
                self.clients.push(Client::new(segment));
            }
            Ended::Rolled(client, Ok(segment)) => {
                self.with_client(client, |world, client| {
                    world.clients[client].continue_in(segment)
                });
            }
            Ended::Rolled(client, Err(_)) => {
                self.with_client(client, |world, client| world.clients[client].on_taken_over());
            }
            Ended::Settled(client, fates) => {
                let (_, epoch) = self.clients[client].ids();
                self.oracle.on_settled(epoch, fates);
            }
            Ended::TakenOver(Err(_)) | Ended::TakenOverAfter(_, Err(_)) | Ended::Other => {}
        }
    }

    fn settle(&mut self, client: usize) {
        let settlement = Settlement::new(&self.clients[client].log.value);
        let mut operation = Operation::Settle(client, settlement);
        let (request, _) = operation.step(None);
        self.operations.extend(request.map(|request| (operation, request)));
    }

    /// Does something with one of the clients, and handles what its writer reports.
    fn with_client(&mut self, which: usize, work: impl FnOnce(&mut Self, usize)) {
        if self.clients.is_empty() {
            return;
        }
        let client = which % self.clients.len();
        work(self, client);
        for event in self.clients[client].events(&self.store) {
            match event {
                Event::Confirmed(end) => {
                    let (_, epoch) = self.clients[client].ids();
                    self.oracle.on_fates(epoch, |at| (at < end).then_some(Fate::InLog));
                }
                Event::Fenced => self.settle(client),
            }
        }
    }
}

impl Operation {
    /// Begins the operation, or passes it an answer. Returns its next request, or how it has ended.
    fn step(&mut self, response: Option<LogResponse>) -> (Option<LogRequest>, Ended) {
        fn run<O: LogOperation>(
            operation: &mut O,
            response: Option<LogResponse>,
            ended: impl FnOnce(O::Output) -> Ended,
        ) -> (Option<LogRequest>, Ended) {
            let step = match response {
                None => operation.begin(),
                Some(response) => operation.on_response(response),
            };
            match step {
                LogStep::Request(request) => (Some(request), Ended::Other),
                LogStep::Done(output) => (None, ended(output)),
            }
        }
        match self {
            Self::TakeOver(operation) => run(operation, response, Ended::TakenOver),
            Self::TakeOverAfter(epoch, operation) => {
                run(operation, response, |taken| Ended::TakenOverAfter(*epoch, taken))
            }
            Self::Roll(client, operation) => {
                run(operation, response, |rolled| Ended::Rolled(*client, rolled))
            }
            Self::Settle(client, operation) => {
                run(operation, response, |fates| Ended::Settled(*client, fates))
            }
            Self::Trim(_, operation) => run(operation, response, |_| Ended::Other),
            Self::Delete(operation) => run(operation, response, |_| Ended::Other),
        }
    }
}
