//! `inkfast log write`: appends standard input to a log.

use std::fmt;
use std::io::{IsTerminal, stderr};

use futures::future::try_join;
use inkfast::{Append, Bytes, Client, Error, LogWriter};
use tokio::sync::mpsc;

use super::options::OptionChanges;
use crate::advice::for_advice;
use crate::error::CommandError;
use crate::input::{append_stdin, check_chunk_bytes, parse_size};
use crate::output::{note, print_line, records_at, say_if_long};

/// How many records may be unconfirmed. The budget of the client bounds their bytes.
const IN_FLIGHT_MAX: usize = 10_000;

#[derive(clap::Args)]
pub(crate) struct WriteArgs {
    /// The name of the log
    name: String,
    #[command(flatten)]
    options: OptionChanges,
    /// Splits the input into records of this size, instead of lines
    #[arg(long, value_name = "BYTES", value_parser = parse_size)]
    chunk_bytes: Option<usize>,
    /// Prints `confirmed POSITION` for each confirmed record
    #[arg(long)]
    confirmations: bool,
}

impl WriteArgs {
    pub(super) fn check(&self) -> Result<(), CommandError> {
        self.options.options()?;
        check_chunk_bytes(self.chunk_bytes)
    }

    /// Takes the log over, appends standard input, and closes the writer.
    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        let log = client.log(&self.name).with_options(self.options.options()?);
        let waiting_message = format!("waiting to take over log {}", self.name);
        let writer = say_if_long(&waiting_message, log.take_over()).await?;

        // `ensure_linearizable` is called for its result, the position of the next record.
        let (start_position, warning) =
            tokio::join!(writer.ensure_linearizable(), for_advice(log.replication_warning()));
        let epoch = writer.epoch();
        let start_position = start_position?;
        // The warning is about inherited replication settings, so it does not apply if the flags choose them.
        if !self.options.has_replication()
            && let Some(warning) = warning.flatten()
        {
            note(format_args!("warning: {warning}"));
        }
        print_line(format_args!("log {} epoch {epoch} position {start_position}", self.name))?;

        self.append_all(&writer).await?;
        let end = writer.close().await?;
        if stderr().is_terminal() {
            note(format_args!("wrote {}", records_at(start_position..end)));
        }
        Ok(())
    }

    /// Appends the input. Returns when all records are confirmed, or as soon as one fails. An error says how
    /// many records are in the log.
    async fn append_all(&self, writer: &LogWriter) -> Result<(), CommandError> {
        let (sender, appends) = mpsc::channel(IN_FLIGHT_MAX);
        let print = self.confirmations;
        let mut outcomes = Outcomes { appends, next: None, print, confirmed: 0, unknown: 0 };
        // The closure owns the sender, so the channel closes at the end of the input.
        let append = async move |record: Bytes| {
            let unconfirmed = writer.append(record).await?;
            // The send fails only if an earlier append has failed, and that error ends the command.
            drop(sender.send(unconfirmed).await);
            Ok(())
        };

        let ended = tokio::select! {
            biased;
            ended = try_join(append_stdin(self.chunk_bytes, append), outcomes.confirm_all()) => {
                // An error in the input is an inner result, so that `try_join` still awaits the earlier appends.
                ended.and_then(|(input_result, ())| input_result.map_err(CommandError::Failed))
            }
            // Watch the writer too, because the futures above do not notice its failure while they wait for input.
            error = writer.closed() => Err(error.into()),
        };
        let Err(error) = ended else { return Ok(()) };

        // Wait for the appends in flight, so that the counts in the message are final.
        outcomes.settle().await;
        // The counts report unknown outcomes. Their cause is the error with which the writer has terminated.
        let error = match error {
            CommandError::Client(Error::Unknown { .. }) => writer.closed().await.into(),
            error => error,
        };
        Err(CommandError::Failed(format!("{error}; {outcomes}")))
    }
}

/// Tracks the outcome of each append, in order.
struct Outcomes {
    appends: mpsc::Receiver<Append>,
    /// The first append whose outcome is not known yet.
    next: Option<Append>,
    /// Whether each confirmation is printed.
    print: bool,
    confirmed: u64,
    /// How many records may be in the log or not.
    unknown: u64,
}

impl Outcomes {
    /// Waits until all records are confirmed, or one is not.
    async fn confirm_all(&mut self) -> Result<(), CommandError> {
        while let Some(outcome) = self.settle_next().await {
            outcome?;
        }
        Ok(())
    }

    /// Waits until it is known of each record that was appended whether it is in the log.
    async fn settle(&mut self) {
        self.appends.close();
        while self.settle_next().await.is_some() {}
    }

    /// Waits for the outcome of the next append, and counts it. Returns `None` after the last append. The append stays
    /// in `self.next` during the wait, so that it is not lost if this future is dropped.
    async fn settle_next(&mut self) -> Option<Result<(), CommandError>> {
        if self.next.is_none() {
            self.next = self.appends.recv().await;
        }
        let outcome = self.next.as_mut()?.await;
        self.next = None;

        match outcome {
            Ok(_) => self.confirmed += 1,
            Err(Error::Unknown { .. }) => self.unknown += 1,
            // After any other error, the record is not in the log.
            Err(_) => {}
        }

        Some(match outcome {
            Ok(position) if self.print => {
                print_line(format_args!("confirmed {position}")).map_err(Into::into)
            }
            Ok(_) => Ok(()),
            Err(error) => Err(error.into()),
        })
    }
}

impl fmt::Display for Outcomes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the first {} records of the input are in the log", self.confirmed)?;
        match self.unknown {
            0 => Ok(()),
            unknown => write!(f, ", and up to {unknown} more may be"),
        }
    }
}
