//! The metastore of a script. It stores the metadata of one ledger, and executes compare-and-sets
//! on command.

use std::collections::VecDeque;
use std::error::Error;

use goldenscript::Command;
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{
    EntryId, Fragment, LedgerMetadata, LedgerState, MetadataVersion, Replication,
};

use crate::fixtures::ledger;
use crate::format::{BookieArg, describe};

pub(crate) struct Metastore {
    pub(crate) version: MetadataVersion,
    pub(crate) metadata: LedgerMetadata,
    /// The compare-and-sets that the machine has requested.
    asked: VecDeque<Cas>,
    /// Unanswered compare-and-sets, which may still take effect.
    outstanding: VecDeque<Cas>,
}

type Cas = (MetadataVersion, LedgerMetadata);

/// The response to a command, for the machine.
pub(crate) enum Response {
    None(String),
    Cas(CasOutcome, String),
    Metadata(MetadataVersion, LedgerMetadata),
}

/// The commands for the metastore.
#[derive(Command)]
enum Input {
    /// Creates the ledger on b0, b1 and so on.
    Ledger {
        #[arg(key)]
        e: usize,
        #[arg(key)]
        w: usize,
        #[arg(key)]
        a: usize,
    },
    /// Adds a fragment, as an ensemble change does.
    Fragment {
        first: u64,
        ensemble: Vec<BookieArg>,
        #[arg(key, optional)]
        length: u64,
    },
    /// Sets a custom note, which the protocol ignores.
    Note(String),
    /// Replaces a bookie of a fragment, as re-replication does.
    Swap {
        #[arg(key)]
        fragment: usize,
        #[arg(key)]
        place: usize,
        #[arg(key)]
        to: BookieArg,
    },
    /// Changes the state to `open`, `in-recovery` or `closed`, as another client does.
    State {
        state: String,
        #[arg(key)]
        last: Option<u64>,
        #[arg(key, optional)]
        length: u64,
    },
    /// Executes the oldest compare-and-set and returns its outcome, or leaves it `outstanding`.
    Cas(Option<String>),
    /// Executes an unanswered compare-and-set after all.
    Land,
    /// Returns the metadata.
    Metadata,
}

impl Metastore {
    pub(crate) fn ask(&mut self, version: MetadataVersion, metadata: LedgerMetadata) -> String {
        let words = format!("cas of version {}: {}", version.0, describe(&metadata));
        self.asked.push_back((version, metadata));
        words
    }

    pub(crate) fn run(&mut self, command: &Command) -> Result<Response, Box<dyn Error>> {
        match Input::try_from(command)? {
            Input::Ledger { e, w, a } => self.metadata = ledger(Replication::new(e, w, a)?),
            Input::Fragment { first, ensemble, length } => {
                let ensemble = ensemble.into_iter().map(|BookieArg(bookie)| bookie).collect();
                let first = EntryId::new(first);
                self.metadata.fragments.push(Fragment { first, length_before: length, ensemble });
                self.changed()?;
            }
            Input::Note(text) => {
                self.metadata.custom.insert("note".to_owned(), text.into());
                self.changed()?;
            }
            Input::Swap { fragment, place, to } => {
                self.metadata.fragments[fragment].ensemble[place] = to.0;
                self.changed()?;
            }
            Input::State { state, last, length } => {
                self.metadata.state = match state.as_str() {
                    "open" => LedgerState::Open,
                    "in-recovery" => LedgerState::InRecovery,
                    "closed" => LedgerState::Closed { last: last.map(EntryId::new), length },
                    _ => return Err(format!("'{state}' is no state").into()),
                };
                self.changed()?;
            }
            Input::Cas(outstanding) => {
                let asked = self.asked.pop_front().ok_or("no compare-and-set was asked for")?;
                if outstanding.is_some() {
                    self.outstanding.push_back(asked);
                    return Ok(Response::Cas(CasOutcome::Unknown, "no answer".to_owned()));
                }
                let (outcome, words) = self.carry_out(asked)?;
                return Ok(Response::Cas(outcome, words));
            }
            Input::Land => {
                let late = self.outstanding.pop_front().ok_or("nothing is unanswered")?;
                return Ok(Response::None(self.carry_out(late)?.1));
            }
            Input::Metadata => return Ok(Response::Metadata(self.version, self.metadata.clone())),
        }
        let words = format!("version {}: {}", self.version.0, describe(&self.metadata));
        Ok(Response::None(words))
    }

    fn carry_out(
        &mut self,
        (version, metadata): Cas,
    ) -> Result<(CasOutcome, String), Box<dyn Error>> {
        if version != self.version {
            return Ok((CasOutcome::Lost, format!("lost to version {}", self.version.0)));
        }
        self.metadata = metadata;
        self.changed()?;
        Ok((CasOutcome::Won(self.version), format!("won, now version {}", self.version.0)))
    }

    /// Increments the version, after checking that the metadata can be stored.
    fn changed(&mut self) -> Result<(), Box<dyn Error>> {
        self.version.0 += 1;
        self.metadata.encode()?;
        Ok(())
    }
}

impl Default for Metastore {
    fn default() -> Self {
        Self {
            version: MetadataVersion(1),
            metadata: ledger(Replication::DEFAULT),
            asked: VecDeque::new(),
            outstanding: VecDeque::new(),
        }
    }
}
