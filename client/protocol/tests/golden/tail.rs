//! Scripts of the tail. Events belong to the newest stream of a stripe, unless a script names
//! another.

use std::collections::BTreeMap;
use std::error::Error;

use goldenscript::{Command, Context};
use inkfast_protocol::EntryId;
use inkfast_protocol::tail::{StreamId, Tail, TailAction};

use crate::fixtures::{entry, run};
use crate::format::{delivery, entry_or_none, with_short_names};
use crate::metastore::{Metastore, Response};

#[derive(Default)]
pub(crate) struct Runner {
    metastore: Metastore,
    tail: Option<Tail>,
    /// The newest stream of each stripe.
    streams: BTreeMap<usize, StreamId>,
}

#[derive(Command)]
pub(crate) enum Input {
    /// Starts to follow the ledger from an entry on.
    Tail {
        from: u64,
        #[arg(key)]
        stripes: Option<usize>,
    },
    /// An entry is pushed, or all entries up to another one, each on the stream of its stripe.
    Push {
        entry: u64,
        #[arg(key)]
        to: Option<u64>,
        #[arg(key)]
        lac: Option<u64>,
        #[arg(key)]
        on: Option<StreamId>,
    },
    /// A run is pushed, with the entries from the first to the last.
    Run(u64, u64),
    /// Prints the bookies that may report the last add confirmed.
    Witnesses,
    /// A bookie reports an entry as confirmed.
    Confirmed(u64),
    /// A bookie cannot push an entry.
    Missing(u64),
    /// The streams of some stripes fail.
    Fail(Vec<usize>),
    /// The awaited entry is late.
    Late,
    Retry,
    /// The ledger was deleted.
    Deleted,
    /// A command for the metastore.
    #[command(other)]
    Metastore(Command),
}

impl goldenscript::Runner for Runner {
    type Command = Input;

    fn run(&mut self, input: &Input, _: &Context) -> Result<String, Box<dyn Error>> {
        match input {
            Input::Tail { from, stripes } => {
                let metadata = self.metastore.metadata.clone();
                let stripes = stripes.unwrap_or_else(|| metadata.replication.ensemble());
                self.tail =
                    Some(Tail::new(metadata, EntryId::new(*from), stripes, Default::default()));
            }
            Input::Push { entry: id, to, lac, on } => {
                let mut out = String::new();
                for id in *id..=to.unwrap_or(*id) {
                    let stream = on.map_or_else(|| self.stream_of(id), Ok)?;
                    self.tail()?.on_entries(stream, entry(id, *lac, 0, b"x").into());
                    out += &self.actions();
                }
                return Ok(out);
            }
            Input::Run(first, last) => {
                let stream = self.stream_of(*first)?;
                self.tail()?.on_entries(stream, run(*first, *last));
            }
            Input::Witnesses => {
                let names: Vec<_> = self.tail()?.witnesses().iter().map(with_short_names).collect();
                return Ok(format!("witnesses: [{}]", names.join(" ")));
            }
            Input::Confirmed(entry) => self.tail()?.on_confirmed(EntryId::new(*entry)),
            Input::Missing(entry) => {
                let stream = self.stream_of(*entry)?;
                self.tail()?.on_missing(stream, EntryId::new(*entry));
            }
            Input::Fail(stripes) => {
                let mut out = String::new();
                for stripe in stripes {
                    let stream = *self.streams.get(stripe).ok_or("no such stripe")?;
                    self.tail()?.on_failed(stream);
                    out += &self.actions();
                }
                return Ok(out);
            }
            Input::Late => self.tail()?.on_late(),
            Input::Retry => self.tail()?.on_retry(),
            Input::Deleted => self.tail()?.on_deleted(),
            Input::Metastore(command) => match self.metastore.run(command)? {
                Response::Metadata(_, metadata) => self.tail()?.on_metadata(metadata),
                Response::None(words) | Response::Cas(_, words) => return Ok(words),
            },
        }
        Ok(self.actions())
    }
}

impl Runner {
    fn tail(&mut self) -> Result<&mut Tail, &'static str> {
        self.tail.as_mut().ok_or("begin with 'tail'")
    }

    fn stream_of(&self, entry: u64) -> Result<StreamId, String> {
        let stripe = self.tail.as_ref().map_or(0, |tail| tail.stripe_of(EntryId::new(entry)));
        self.streams.get(&stripe).copied().ok_or_else(|| format!("stripe {stripe} has no stream"))
    }

    fn actions(&mut self) -> String {
        let mut out = String::new();
        while let Some(action) = self.tail.as_mut().and_then(Tail::next_action) {
            out += &match action {
                TailAction::OpenStream { stream, bookie, stripe, from, to } => {
                    self.streams.insert(stripe, stream);
                    let bookie = with_short_names(&bookie);
                    let to = to.map_or_else(String::new, |to| format!(" to {to}"));
                    format!("stream {stream}: {bookie} pushes stripe {stripe} from {from}{to}\n")
                }
                TailAction::Deliver(entries) => delivery(&entries),
                TailAction::Retry => "retry later\n".to_owned(),
                TailAction::Done => "done\n".to_owned(),
                TailAction::ReadRange(last) => format!("read a range up to {last}\n"),
                TailAction::Deleted => "fail: the ledger was deleted\n".to_owned(),
            };
        }
        let awaited_entry = self.tail.as_ref().and_then(Tail::awaited_entry);
        if awaited_entry.is_some() {
            out += &format!("waits for {}\n", entry_or_none(awaited_entry));
        }
        out
    }
}
