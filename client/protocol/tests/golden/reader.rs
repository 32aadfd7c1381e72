//! Scripts of the reader.

use std::collections::BTreeMap;
use std::error::Error;

use goldenscript::{Command, Context};
use inkfast_protocol::EntryId;
use inkfast_protocol::reader::{Reader, ReaderAction};

use crate::fixtures::{entry, run};
use crate::format::{BookieArg, RefusalArg, delivery, with_short_names};
use crate::metastore::{Metastore, Response};

/// The most read requests that are printed one by one.
const LISTED_MAX: usize = 12;

#[derive(Default)]
pub(crate) struct Runner {
    metastore: Metastore,
    reader: Option<Reader>,
}

#[derive(Command)]
pub(crate) enum Input {
    /// Starts to read the entries from the first to the last. A bookie may be known to be away.
    Read {
        first: u64,
        last: u64,
        #[arg(key)]
        away: Option<BookieArg>,
    },
    /// A copy of an entry arrives, or copies of all entries up to another one, with this payload
    /// size.
    Copy {
        entry: u64,
        #[arg(key)]
        to: Option<u64>,
        #[arg(key)]
        bytes: Option<usize>,
    },
    /// A run arrives, with the entries from the first to the last.
    Run(u64, u64),
    /// A bookie refuses to return an entry.
    Refused {
        entry: u64,
        #[arg(key)]
        by: BookieArg,
        #[arg(key)]
        why: RefusalArg,
    },
    /// A bookie does not answer for an entry.
    Unresponsive {
        entry: u64,
        #[arg(key)]
        by: BookieArg,
    },
    /// All open requests are cancelled.
    Cancelled,
    /// A command for the metastore.
    #[command(other)]
    Metastore(Command),
}

impl goldenscript::Runner for Runner {
    type Command = Input;

    fn run(&mut self, input: &Input, _: &Context) -> Result<String, Box<dyn Error>> {
        match input {
            Input::Read { first, last, away } => {
                let entries = EntryId::new(*first)..=EntryId::new(*last);
                let away = away.iter().map(|bookie| bookie.0).collect();
                self.reader = Some(Reader::new(self.metastore.metadata.clone(), entries, away));
            }
            Input::Copy { entry: id, to, bytes } => {
                let payload = vec![b'x'; bytes.unwrap_or(1)];
                for id in *id..=to.unwrap_or(*id) {
                    self.reader()?.on_copy(entry(id, None, 0, &payload).into());
                }
            }
            Input::Run(first, last) => self.reader()?.on_copy(run(*first, *last)),
            Input::Refused { entry, by, why } => {
                self.reader()?.on_refused(by.0, EntryId::new(*entry), why.0.clone());
            }
            Input::Unresponsive { entry, by } => {
                self.reader()?.on_unresponsive(by.0, EntryId::new(*entry), "no answer");
            }
            Input::Cancelled => self.reader()?.on_requests_cancelled(),
            Input::Metastore(command) => {
                if let Response::None(words) = self.metastore.run(command)? {
                    return Ok(words);
                }
            }
        }
        Ok(self.actions())
    }
}

impl Runner {
    fn reader(&mut self) -> Result<&mut Reader, &'static str> {
        self.reader.as_mut().ok_or("begin with 'read'")
    }

    fn actions(&mut self) -> String {
        let mut reads = Vec::new();
        let mut rest = String::new();
        while let Some(action) = self.reader.as_mut().and_then(Reader::next_action) {
            match action {
                ReaderAction::Read { bookie, entries } => {
                    reads.extend(EntryId::each(entries).map(|id| (bookie, id)));
                }
                ReaderAction::Deliver(entries) => rest += &delivery(&entries),
                ReaderAction::Done => rest += "done\n",
                ReaderAction::Fail(lost) => rest += &format!("fail: {}\n", with_short_names(&lost)),
            }
        }
        let reads = match &reads[..] {
            [(_, first), .., (_, last)] if reads.len() > LISTED_MAX => {
                let mut counts = BTreeMap::<_, usize>::new();
                reads.iter().for_each(|(bookie, _)| *counts.entry(bookie).or_default() += 1);
                let each = counts
                    .iter()
                    .map(|(b, count)| format!(", {} for {count}", with_short_names(b)));
                format!("ask for {first} to {last}{}\n", each.collect::<String>())
            }
            few => few
                .iter()
                .map(|(b, entry)| format!("ask {} for {entry}\n", with_short_names(b)))
                .collect(),
        };
        rest + &reads
    }
}
