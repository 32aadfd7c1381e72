//! Scripts of the reader.

use std::collections::BTreeMap;
use std::error::Error;

use goldenscript::{Command, Context};
use inkfast_protocol::policy::Ranking;
use inkfast_protocol::reader::{Preferences, Reader, ReaderAction, Request, RequestId};
use inkfast_protocol::{EntryId, RunSlice};

use crate::fixtures::{entry, run};
use crate::format::{BookieArg, RefusalArg, with_short_names};
use crate::metastore::{Metastore, Response};

#[derive(Default)]
pub(crate) struct Runner {
    metastore: Metastore,
    reader: Option<Reader>,
    /// Each request, with `from` at its next entry.
    requests: BTreeMap<RequestId, Request>,
    untaken: Vec<RunSlice>,
}

#[derive(Command)]
pub(crate) enum Input {
    /// Starts to read the entries from the first to the last. A bookie may be known to be down, or be near. With a
    /// place, only its replica is read.
    Read {
        first: u64,
        last: u64,
        #[arg(key)]
        down: Option<BookieArg>,
        #[arg(key)]
        near: Option<BookieArg>,
        #[arg(key)]
        place: Option<usize>,
    },
    /// A request returns its next entries, with this payload size.
    Entries {
        request: RequestId,
        count: u64,
        #[arg(key)]
        bytes: Option<usize>,
    },
    /// A request returns a run, with the entries from the first to the last.
    Run(RequestId, u64, u64),
    /// A request has used up its credit.
    Finished(RequestId),
    /// The bookie refuses the next entry of a request.
    Refused(RequestId, RefusalArg),
    /// The bookie of a request does not respond.
    Unresponsive(RequestId),
    /// A request is late.
    Late(RequestId),
    /// The user takes all delivered entries.
    Take,
    /// A command for the metastore.
    #[command(other)]
    Metastore(Command),
}

impl goldenscript::Runner for Runner {
    type Command = Input;

    fn run(&mut self, input: &Input, _: &Context) -> Result<String, Box<dyn Error>> {
        match input {
            Input::Read { first, last, down, near, place } => {
                let entries = EntryId::new(*first)..=EntryId::new(*last);
                let [unresponsive, near] =
                    [down, near].map(|it| it.iter().map(|it| it.0).collect());
                let preferences = Preferences {
                    ranking: Ranking { unresponsive, near },
                    place: *place,
                    window_bytes: None,
                };
                self.reader =
                    Some(Reader::new(self.metastore.metadata.clone(), entries, preferences));
            }
            Input::Entries { request, count, bytes } => {
                let Request { from, stripes, .. } =
                    self.requests.get_mut(request).ok_or("there is no such request")?;
                let payload = vec![b'x'; bytes.unwrap_or(1)];
                let mut entries = Vec::new();
                for _ in 0..*count {
                    entries.push(entry(from.get(), None, 0, &payload).into());
                    *from = EntryId::new(stripes.first_from(from.get() + 1));
                }
                self.reader()?.on_entries(*request, entries);
            }
            Input::Run(request, first, last) => {
                self.requests
                    .entry(*request)
                    .and_modify(|it| it.from = EntryId::new(it.stripes.first_from(last + 1)));
                self.reader()?.on_entries(*request, vec![run(*first, *last)]);
            }
            Input::Finished(request) => self.reader()?.on_finished(*request),
            Input::Refused(request, why) => self.reader()?.on_refused(*request, why.0.clone()),
            Input::Unresponsive(request) => self.reader()?.on_unresponsive(*request, "no response"),
            Input::Late(request) => self.reader()?.on_late(*request),
            Input::Take => {
                while let Some(entries) = self.untaken.pop() {
                    self.reader()?.on_taken(&entries);
                }
            }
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
        let (mut delivered, mut lines) = (Vec::new(), String::new());
        while let Some(action) = self.reader.as_mut().and_then(Reader::next_action) {
            match action {
                ReaderAction::Request(request @ Request { id, bookie, from, to, stripes, .. }) => {
                    let bookie = with_short_names(&bookie);
                    let step =
                        if stripes.period() > 1 { format!(", {stripes:?}") } else { String::new() };
                    lines += &format!("request {id}: ask {bookie} for {from} to {to}{step}\n");
                    self.requests.insert(id, request);
                }
                ReaderAction::Cancel(request) => lines += &format!("cancel {request}\n"),
                ReaderAction::Deliver(entries) => {
                    delivered.extend(EntryId::each(entries.ids()).map(EntryId::get));
                    self.untaken.push(entries);
                }
                ReaderAction::Done => lines += "done\n",
                ReaderAction::Fail(lost) => {
                    lines += &format!("fail: {}\n", with_short_names(&lost))
                }
            }
        }
        let describe = |ids: &[u64]| match ids {
            [first, .., last] => format!("deliver {first} to {last}\n"),
            _ => format!("deliver {}\n", ids[0]),
        };
        delivered.chunk_by(|one, next| one + 1 == *next).map(describe).collect::<String>() + &lines
    }
}
