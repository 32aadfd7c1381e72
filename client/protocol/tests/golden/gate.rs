//! Scripts of the gate: one ledger on one bookie, with a disk, and a log whose records become
//! durable on command.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::error::Error;

use bytes::Bytes;
use goldenscript::{Command, Context};
use inkfast_protocol::gate::{AddSource, Gate, GateAction, Record, Response, Stored};
use inkfast_protocol::{Entry, EntryBatch, EntryId, Refusal, WriterId};

use crate::fixtures::{entry, writer};
use crate::format::entry_or_none;

pub(crate) struct Bookie {
    gate: Gate,
    disk: Disk,
    log: VecDeque<Record>,
    requests: Vec<String>,
}

#[derive(Default)]
struct Disk {
    entries: BTreeMap<EntryId, Entry>,
    corrupt: BTreeSet<EntryId>,
    writer: Option<WriterId>,
    fenced: bool,
    deleted: bool,
}

#[derive(Command)]
pub(crate) enum Input {
    /// Adds an entry, or all entries up to another one, as writer `A`, writer `B` or `recovery`.
    Add {
        entry: u64,
        #[arg(key)]
        to: Option<u64>,
        #[arg(key)]
        by: String,
        #[arg(key)]
        data: Option<String>,
        #[arg(key)]
        lac: Option<u64>,
    },
    /// Reports an entry as confirmed, as writer `A`, writer `B` or `recovery`.
    Confirmed {
        entry: u64,
        #[arg(key)]
        by: String,
    },
    /// Prints the last add confirmed that the gate knows.
    Lac,
    Fence,
    /// The ledger was deleted.
    Delete,
    /// Makes the next records of the log durable: all of them, or the given number.
    Sync(Option<usize>),
    /// The log fails for good.
    FailLog,
    /// The bookie is killed, and restarts with its durable records.
    Restart,
    /// The bookie is killed, and restarts with an empty index, so that the gate knows no record.
    LoseIndex,
    /// The index is rebuilt: the gate is notified of the durable records.
    Rebuild,
    /// Makes an entry on disk unreadable.
    Corrupt(u64),
    /// Prints the durable state.
    Disk,
}

impl goldenscript::Runner for Bookie {
    type Command = Input;

    fn run(&mut self, input: &Input, _: &Context) -> Result<String, Box<dyn Error>> {
        match input {
            Input::Add { entry: id, to, by, data, lac } => {
                let payload = data.clone().unwrap_or_default();
                let entry = |id| entry(id, *lac, payload.len() as u64, payload.as_bytes());
                let batch = EntryBatch::new((*id..=to.unwrap_or(*id)).map(entry));
                let batch = batch.ok_or("an empty batch")?;
                let stored = batch.entries().map(|entry| self.disk.stored(&entry));
                let stored = stored.reduce(|one, other| {
                    assert_eq!(one, other, "entries of a batch are stored in different ways");
                    one
                });
                let to = to.map(|to| format!(" to {to}")).unwrap_or_default();
                let request = self.request(format!("{by} adds {id}{to}"));
                self.gate.on_add(request, &source(by)?, batch, stored.ok_or("an empty batch")?);
            }
            Input::Confirmed { entry, by } => {
                self.gate.on_confirmed(&source(by)?, EntryId::new(*entry));
            }
            Input::Lac => {
                return Ok(format!("lac {}\n", entry_or_none(self.gate.last_add_confirmed())));
            }
            Input::Fence => {
                let request = self.request("fence".to_owned());
                self.gate.on_fence(request);
            }
            Input::Delete => {
                let request = self.request("delete".to_owned());
                self.gate.on_delete(request);
            }
            Input::Sync(count) => {
                let count = count.unwrap_or(self.log.len());
                let mut out = String::new();
                for record in self.log.drain(..count).collect::<Vec<_>>() {
                    out += &format!("durable: {}\n", describe(&record));
                    self.disk.keep(&record);
                    self.gate.on_durable(&record);
                    out += &self.actions();
                }
                return Ok(out);
            }
            Input::FailLog => {
                self.log.clear();
                self.gate.on_journal_failed("the sync failed");
            }
            Input::Restart => {
                self.log.clear();
                let Disk { entries, writer, fenced, deleted, .. } = &self.disk;
                let confirmed = entries.values().map(|e| e.header().last_add_confirmed).max();
                self.gate = if *deleted {
                    Gate::deleted()
                } else {
                    Gate::new(*fenced, *writer, confirmed.flatten())
                };
            }
            Input::LoseIndex => {
                self.log.clear();
                self.gate = Gate::new(false, None, None);
            }
            Input::Rebuild => {
                self.disk.records().iter().for_each(|record| self.gate.on_found(record));
            }
            Input::Corrupt(id) => drop(self.disk.corrupt.insert(EntryId::new(*id))),
            Input::Disk => return Ok(self.disk.describe()),
        }
        Ok(self.actions())
    }
}

impl Bookie {
    fn request(&mut self, requests: String) -> u64 {
        self.requests.push(requests);
        self.requests.len() as u64 - 1
    }

    fn actions(&mut self) -> String {
        let mut out = String::new();
        while let Some(action) = self.gate.next_action() {
            match action {
                GateAction::Write(record) => {
                    out += &format!("to the log: {}\n", describe(&record));
                    self.log.push_back(record);
                }
                GateAction::Response(request, response) => {
                    let requests = &self.requests[usize::try_from(request).unwrap()];
                    let response = match response {
                        Response::Added => "added".to_owned(),
                        Response::Fenced { last_add_confirmed } => {
                            format!("fenced, lac {}", entry_or_none(last_add_confirmed))
                        }
                        Response::Deleted => "deleted".to_owned(),
                        Response::Refused(refusal) => format!("refused: {refusal}"),
                    };
                    out += &format!("answer to \"{requests}\": {response}\n");
                }
            }
        }
        out
    }
}

impl Disk {
    fn stored(&self, new: &Entry) -> Stored {
        match self.entries.get(&new.id()) {
            Some(_) if self.corrupt.contains(&new.id()) => {
                Stored::Unreadable(Refusal::Corrupt("bad checksum".to_owned()))
            }
            Some(stored) if stored == new => Stored::Same,
            Some(_) => Stored::Other,
            None => Stored::Nothing,
        }
    }

    fn keep(&mut self, record: &Record) {
        match record {
            Record::Writer { id, .. } => {
                let earlier = self.writer.replace(*id);
                assert!(
                    earlier.is_none_or(|earlier| earlier == *id),
                    "another writer was recorded before"
                );
            }
            Record::Entries(batch) => {
                for entry in batch.entries() {
                    let other = self.entries.insert(entry.id(), entry.clone());
                    let was_corrupt = self.corrupt.remove(&entry.id());
                    assert!(other.is_none() || was_corrupt, "an entry was overwritten");
                }
            }
            Record::Fence => self.fenced = true,
            Record::Tombstone => *self = Self { deleted: true, ..Self::default() },
        }
    }

    fn records(&self) -> Vec<Record> {
        let entries = self.entries.values().map(|entry| Record::Entries(entry.clone().into()));
        let writer = self.writer.map(|id| Record::Writer { id, fragment: Bytes::new() });
        let fence = self.fenced.then_some(Record::Fence);
        let tombstone = self.deleted.then_some(Record::Tombstone);
        entries.chain(writer).chain(fence).chain(tombstone).collect()
    }

    fn describe(&self) -> String {
        let writer = self.writer.map_or_else(|| "no writer".to_owned(), |id| name(id).to_owned());
        let entries: Vec<_> = self.entries.keys().map(ToString::to_string).collect();
        if self.deleted {
            return "deleted".to_owned();
        }
        let fenced = if self.fenced { "fenced" } else { "open" };
        format!("{writer}, {fenced}, entries [{}]", entries.join(" "))
    }
}

impl Default for Bookie {
    fn default() -> Self {
        Self {
            gate: Gate::new(false, None, None),
            disk: Disk::default(),
            log: VecDeque::new(),
            requests: Vec::new(),
        }
    }
}

fn source(by: &str) -> Result<AddSource, String> {
    let of = |number| AddSource::Writer {
        id: writer(number),
        fragment: format!("fragment of {by}").into_bytes().into(),
    };
    match by {
        "A" => Ok(of(1)),
        "B" => Ok(of(2)),
        "recovery" => Ok(AddSource::Replica { id: writer(1), fragment: Bytes::new() }),
        _ => Err(format!("'{by}' adds nothing here")),
    }
}

fn name(id: WriterId) -> &'static str {
    if id == writer(1) { "A" } else { "B" }
}

fn describe(record: &Record) -> String {
    match record {
        Record::Writer { id, fragment } => {
            format!("writer {}, {}", name(*id), String::from_utf8_lossy(fragment))
        }
        Record::Entries(batch) => {
            let ids: Vec<_> = batch.entries().map(|entry| entry.id().to_string()).collect();
            format!("entry {}", ids.join(" "))
        }
        Record::Fence => "fence".to_owned(),
        Record::Tombstone => "tombstone".to_owned(),
    }
}
