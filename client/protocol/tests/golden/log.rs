//! Scripts of the operations on logs.

use std::error::Error;

use goldenscript::{Command, Context};
use inkfast_protocol::log::{
    Deletion, Fate, Fates, LedgerChange, LogError, LogMetadata, LogOperation, LogRequest,
    LogResponse, LogStep, LogTransaction, OpenSegment, Roll, Settlement, TakeOver, Trim,
};
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{
    Entry, EntryHeader, EntryId, LedgerId, LedgerMetadata, LedgerState, Versioned, VersionedLedger,
};

use crate::store::Store;

#[derive(Default)]
pub(crate) struct Runner {
    store: Store,
    running: Option<(Operation, LogRequest)>,
}

#[derive(Command)]
pub(crate) enum Input {
    /// Another client takes the log over and appends records.
    Writer {
        records: u64,
    },
    /// Takes the log over.
    TakeOver,
    /// Rolls the log, whose last ledger ends after its records.
    Roll,
    /// Prepares a roll, and begins it only after a bookie has recovered and ended the segment.
    LateRoll,
    /// Determines the outcome of the records of a fenced writer.
    Settle {
        #[arg(key)]
        epoch: u64,
        /// The writer's last ledger, if that is not its first.
        #[arg(key)]
        ledger: Option<u64>,
    },
    Trim {
        #[arg(key)]
        before: u64,
        /// The id of the log that the position refers to.
        #[arg(key)]
        log: Option<u64>,
    },
    Delete,
    /// A bookie decides to end the last segment. Its transaction is delayed.
    EndSegment,
    /// Another client trims the log, or deletes it if no position is given.
    Remove {
        #[arg(key)]
        before: Option<u64>,
    },
    /// Executes the next requests, one if no number is given.
    Respond(Option<usize>),
    /// Executes a transaction without an answer.
    NoAnswer,
    /// Leaves a transaction without an answer. It may take effect later.
    Delay,
    /// A delayed transaction takes effect.
    Land,
    /// An operator recovers the last ledger, or forces its end after this many records.
    Recover {
        forced: Option<usize>,
    },
    /// A client of the first release deletes a ledger, which does not know that it belongs to the log.
    DeleteLedger {
        id: u64,
    },
    /// The metastore is restored from a backup.
    Restore,
}

#[expect(clippy::large_enum_variant, reason = "there is one")]
enum Operation {
    TakeOver(TakeOver),
    Roll(Box<Roll>),
    Settle(Settlement),
    Trim(Trim),
    Delete(Deletion),
}

impl goldenscript::Runner for Runner {
    type Command = Input;

    fn run(&mut self, input: &Input, _: &Context) -> Result<String, Box<dyn Error>> {
        Ok(match input {
            Input::Writer { records } => {
                self.write(*records);
                self.describe_store()
            }
            Input::TakeOver => self.begin(Operation::TakeOver(TakeOver::new())),
            Input::Roll => {
                let (closed, next) = self.prepare_roll()?;
                self.roll(closed, next)?
            }
            Input::LateRoll => {
                let (closed, next) = self.prepare_roll()?;
                while self.store.recover(closed.value.ledger).is_none() {}
                let ending = self.store.end_last_segment().ok_or("nothing to end")?;
                self.store.commit(&ending);
                self.describe_store() + &self.roll(closed, next)?
            }
            Input::Settle { epoch, ledger } => {
                let mut own = self.store.log.clone().ok_or("there is no log")?.value;
                own.epoch = LedgerId::new(*epoch).ok_or("too large")?;
                own.segments.last_mut().ok_or("no segment")?.ledger =
                    LedgerId::new(ledger.unwrap_or(*epoch)).ok_or("too large")?;
                self.begin(Operation::Settle(Settlement::new(&own)))
            }
            Input::Trim { before, log } => self.begin(Operation::Trim(match log {
                Some(log) => Trim::of(LedgerId::new(*log).ok_or("too large")?, *before),
                None => Trim::new(*before),
            })),
            Input::EndSegment => self.end_segment(),
            Input::Remove { before } => self.remove(*before),
            Input::Delete => self.begin(Operation::Delete(Deletion::new())),
            Input::Respond(count) => {
                let responses = (0..count.unwrap_or(1)).map(|_| self.respond());
                responses.collect::<Result<String, _>>()?
            }
            Input::NoAnswer => {
                let transaction = self.transaction()?;
                self.store.commit(&transaction);
                self.on_response(LogResponse::Committed(CasOutcome::Unknown))
            }
            Input::Delay => {
                let transaction = self.transaction()?;
                self.store.delay(transaction);
                self.on_response(LogResponse::Committed(CasOutcome::Unknown))
            }
            Input::Land => {
                self.store.land(0);
                self.describe_store()
            }
            Input::Recover { forced } => {
                let last = self.store.log.as_ref().map(|log| log.value.last().ledger);
                let last = last.ok_or("there is no log")?;
                match forced {
                    Some(count) => self.store.force_end_at(last, *count),
                    None => while self.store.recover(last).is_none() {},
                }
                self.describe_store()
            }
            Input::DeleteLedger { id } => {
                self.store.ledgers.remove(&LedgerId::new(*id).ok_or("too large")?).ok_or("gone")?;
                self.describe_store()
            }
            Input::Restore => {
                self.store.restore();
                self.describe_store()
            }
        })
    }
}

impl Runner {
    /// Runs the operation of another client to its end.
    fn interpose(&mut self, operation: Operation) {
        let running = self.running.take();
        self.begin(operation);
        while self.running.is_some() {
            self.respond().expect("a request");
        }
        self.running = running;
    }

    /// Returns the last ledger as its writer would close it, and the ledger that is to follow.
    fn prepare_roll(&mut self) -> Result<(VersionedLedger, LedgerMetadata), Box<dyn Error>> {
        let log = self.store.log.as_ref().ok_or("there is no log")?;
        let mut closed = self.store.ledger(log.value.last().ledger).ok_or("gone")?;
        let count = self.store.ledgers[&closed.value.ledger].entries.len() as u64;
        closed.value.state =
            LedgerState::Closed { last: EntryId::new(count).previous(), length: count };
        Ok((closed, self.store.prepare_ledger()))
    }

    /// Begins a roll with the log as it is stored now.
    fn roll(
        &mut self,
        closed: VersionedLedger,
        next: LedgerMetadata,
    ) -> Result<String, Box<dyn Error>> {
        let log = self.store.log.clone().ok_or("there is no log")?;
        Ok(self.begin(Operation::Roll(Box::new(Roll::new(log, closed, next)))))
    }

    fn remove(&mut self, before: Option<u64>) -> String {
        self.interpose(match before {
            Some(before) => Operation::Trim(Trim::new(before)),
            None => Operation::Delete(Deletion::new()),
        });
        self.describe_store()
    }

    fn end_segment(&mut self) -> String {
        let Some(transaction) = self.store.end_last_segment() else {
            return "nothing to end\n".to_owned();
        };
        self.store.delay(transaction.clone());
        format!("{}\n", in_words(&LogRequest::Commit(Box::new(transaction)), true))
    }

    /// Lets another client take the log over, and appends its records to the bookie.
    fn write(&mut self, records: u64) {
        self.interpose(Operation::TakeOver(TakeOver::new()));
        let ledger = self.store.log.as_ref().expect("a log").value.last().ledger;
        for id in 0..records {
            let header = EntryHeader {
                ledger,
                entry: EntryId::new(id),
                last_add_confirmed: None,
                length: id + 1,
                written_at_ms: 0,
            };
            let found = self.store.ledgers.get_mut(&ledger).expect("its ledger");
            found.add(Entry::encode(header, b"x"));
        }
    }

    fn begin(&mut self, mut operation: Operation) -> String {
        let (request, words) = operation.step(None);
        self.running = request.map(|request| (operation, request));
        words
    }

    fn transaction(&self) -> Result<LogTransaction, &'static str> {
        match &self.running {
            Some((_, LogRequest::Commit(transaction))) => Ok((**transaction).clone()),
            _ => Err("no transaction is requested"),
        }
    }

    /// Executes the request.
    fn respond(&mut self) -> Result<String, &'static str> {
        let (operation, request) = self.running.as_ref().ok_or("no request is open")?;
        let needs_end = !matches!(operation, Operation::Delete(_)) || Deletion::NEEDS_END;
        let recover = if needs_end { Store::recover } else { Store::fence };
        let response = match request {
            LogRequest::ReadLog => LogResponse::Log(self.store.log.clone()),
            LogRequest::ReadLedgers(ids) => {
                LogResponse::Ledgers(ids.iter().filter_map(|id| self.store.ledger(*id)).collect())
            }
            LogRequest::Recover(id) => loop {
                if let Some(closed) = recover(&mut self.store, *id) {
                    break LogResponse::Ledgers(closed.into_iter().collect());
                }
            },
            LogRequest::CheckBookies => LogResponse::BookiesRegistered,
            LogRequest::PrepareLedger => LogResponse::Prepared(self.store.prepare_ledger()),
            LogRequest::Commit(transaction) => {
                LogResponse::Committed(self.store.commit(transaction))
            }
            LogRequest::DeleteCursors(_) => LogResponse::CursorsDeleted,
        };
        Ok(self.on_response(response))
    }

    fn on_response(&mut self, response: LogResponse) -> String {
        let Some((mut operation, _)) = self.running.take() else { return String::new() };
        let (request, words) = operation.step(Some(response));
        self.running = request.map(|request| (operation, request));
        words
    }

    fn describe_store(&self) -> String {
        let Some(Versioned { value: log, .. }) = &self.store.log else {
            return "no log\n".to_owned();
        };
        let states = log.segments.iter().map(|segment| {
            let found = self.store.ledgers.get(&segment.ledger);
            let state = match found.map(|ledger| ledger.metadata.state) {
                None => "deleted".to_owned(),
                Some(LedgerState::Open) => "open".to_owned(),
                Some(LedgerState::InRecovery) => "in recovery".to_owned(),
                Some(LedgerState::Closed { last, .. }) => {
                    format!("{} records", EntryId::after(last))
                }
            };
            format!("; ledger {} {state}", segment.ledger)
        });
        format!("{}{}\n", describe(log), states.collect::<String>())
    }
}

impl Operation {
    /// Begins the operation, or passes it an answer. Returns its next request, and both in words.
    fn step(&mut self, response: Option<LogResponse>) -> (Option<LogRequest>, String) {
        fn run<O: LogOperation>(
            operation: &mut O,
            response: Option<LogResponse>,
            ended: impl FnOnce(O::Output) -> String,
        ) -> (Option<LogRequest>, String) {
            let step = match response {
                None => operation.begin(),
                Some(response) => operation.on_response(response),
            };
            match step {
                LogStep::Request(request) => {
                    let words = in_words(&request, O::NEEDS_END);
                    (Some(request), format!("{words}\n"))
                }
                LogStep::Done(output) => (None, format!("{}\n", ended(output))),
            }
        }
        match self {
            Self::TakeOver(operation) => run(operation, response, writes),
            Self::Roll(operation) => run(operation.as_mut(), response, writes),
            Self::Settle(operation) => run(operation, response, |fates: Fates| {
                let fate = |position| match fates.of(position) {
                    Fate::InLog => "in the log",
                    Fate::NotInLog => "not in the log",
                    Fate::Unknown => "unknown",
                };
                let fates = (0..6).map(|position| format!("{position} {}", fate(position)));
                fates.collect::<Vec<_>>().join(", ")
            }),
            Self::Trim(operation) => run(operation, response, |trimmed| match trimmed {
                Ok(first) => format!("the log begins at {first}"),
                Err(error) => error.to_string(),
            }),
            Self::Delete(operation) => run(operation, response, |deleted| match deleted {
                Ok(()) => "deleted".to_owned(),
                Err(error) => error.to_string(),
            }),
        }
    }
}

fn writes(outcome: Result<OpenSegment, LogError>) -> String {
    match outcome {
        Ok(OpenSegment { log: Versioned { value: log, .. }, ledger }) => {
            let (first, epoch) = (log.last().first, log.epoch);
            format!("writes ledger {} from {first} on, epoch {epoch}", ledger.value.ledger)
        }
        Err(error) => error.to_string(),
    }
}

fn in_words(request: &LogRequest, needs_end: bool) -> String {
    match request {
        LogRequest::ReadLog => "read the log".to_owned(),
        LogRequest::ReadLedgers(ids) => {
            let ids: Vec<_> = ids.iter().map(ToString::to_string).collect();
            format!("read ledgers {}", ids.join(" "))
        }
        LogRequest::Recover(id) if !needs_end => format!("fence ledger {id}"),
        LogRequest::Recover(id) => format!("recover ledger {id}"),
        LogRequest::CheckBookies => "check that all bookies have registered".to_owned(),
        LogRequest::PrepareLedger => "prepare a ledger".to_owned(),
        LogRequest::DeleteCursors(_) => "delete the cursors".to_owned(),
        LogRequest::Commit(transaction) => {
            let log = transaction.log.as_ref().map_or_else(|| "no log".to_owned(), describe);
            let changes = transaction.ledgers.iter().map(|change| match change {
                LedgerChange::Create(ledger) => format!("; create {}", ledger.ledger),
                LedgerChange::Close(_, ledger) => {
                    let count = ledger.entry_count().unwrap_or_default();
                    format!("; close {} after {count} records", ledger.ledger)
                }
                LedgerChange::Delete(_, ledger) => format!("; delete {}", ledger.ledger),
            });
            format!("commit: {log}{}", changes.collect::<String>())
        }
    }
}

/// Formats a log: each segment as `LEDGER@FIRST`.
fn describe(log: &LogMetadata) -> String {
    let segments = log.segments.iter().map(|segment| {
        format!("{}@{}{}", segment.ledger, segment.first, if segment.gap { " (gap)" } else { "" })
    });
    let segments = segments.collect::<Vec<_>>().join(" ");
    let deleting = if log.deleting { ", deleting" } else { "" };
    let restored = if log.restored.is_some() { ", restored" } else { "" };
    format!("[{segments}] epoch {}{deleting}{restored}", log.epoch)
}
