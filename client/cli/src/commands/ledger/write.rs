//! `inkfast ledger write`: writes standard input to a new ledger.

use std::collections::BTreeMap;
use std::io::{IsTerminal, stdin};
use std::pin::pin;
use std::time::Duration;

use inkfast::ledger::{EntryId, LedgerWriter};
use inkfast::placement::lack_of_spare;
use inkfast::{Bytes, Client};
use inkfast_protocol::metadata::{check_custom_key, check_custom_size};
use inkfast_text::shell::CommandLine;

use crate::advice::for_advice;
use crate::commands::key_values::parse_key_value;
use crate::commands::{ReplicationArgs, check_text};
use crate::error::CommandError;
use crate::input::{append_stdin, check_chunk_bytes, parse_size};
use crate::output::{Progress, note, print_line};

/// The interval at which the progress line is updated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
pub(crate) struct WriteArgs {
    #[command(flatten)]
    replication: ReplicationArgs,
    /// Splits the input into entries of this size, instead of lines
    #[arg(long, value_name = "BYTES", value_parser = parse_size)]
    chunk_bytes: Option<usize>,
    /// Leaves the ledger open, as if the writer had crashed
    #[arg(long)]
    leave_open: bool,
    /// Prints `confirmed ENTRY` whenever the last confirmed entry advances
    #[arg(long)]
    confirmations: bool,
    /// The ledger's namespace, for filtering in `ledger list` and for ACLs
    #[arg(long, value_name = "NAME", default_value = "default")]
    namespace: String,
    /// Stores custom metadata with the ledger, which `ledger show` prints. Repeat it for several keys
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_key_value)]
    metadata: Vec<(String, String)>,
}

impl WriteArgs {
    pub(super) fn check(&self) -> Result<(), CommandError> {
        self.replication.replication()?;
        check_text("--namespace", Some(&self.namespace))?;
        self.custom_metadata()?;
        check_chunk_bytes(self.chunk_bytes)
    }

    fn custom_metadata(&self) -> Result<BTreeMap<String, Bytes>, CommandError> {
        let mut custom = BTreeMap::new();
        for (key, value) in &self.metadata {
            check_custom_key(key).map_err(CommandError::Usage)?;
            if custom.insert(key.clone(), Bytes::from(value.clone())).is_some() {
                return Err(CommandError::Usage(format!(
                    "--metadata has the key {key:?} twice: remove one"
                )));
            }
        }
        check_custom_size(&custom).map_err(CommandError::Usage)?;
        Ok(custom)
    }

    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        self.warn_of_lacking_spare(client).await?;
        let options = self.replication.options()?.with_namespace(&self.namespace);
        let writer =
            client.create_ledger(options.with_custom_metadata(self.custom_metadata()?)).await?;
        print_line(format_args!("ledger {}", writer.id()))?;
        self.append_all(&writer).await?;
        if self.leave_open {
            // The bookies learn at once that the writer is gone.
            client.close().await;
        } else {
            writer.close().await?;
        }
        Ok(())
    }

    async fn warn_of_lacking_spare(&self, client: &Client) -> Result<(), CommandError> {
        let replication = self.replication.replication()?;
        if replication.is_striped()
            && let Some(running) = for_advice(client.catalog().registrations()).await
        {
            let group = self.replication.group.map(|group| group.to_string());
            let usable =
                running.iter().filter(|(_, it)| it.read_only.is_none() && it.group == group);
            if let Some(warning) = lack_of_spare(replication, usable.count()) {
                note(format_args!("warning: {warning}"));
            }
        }
        Ok(())
    }

    /// Appends the input and prints progress. Returns when all entries are confirmed, or as soon as
    /// the writer fails.
    async fn append_all(&self, writer: &LedgerWriter) -> Result<(), CommandError> {
        let mut appending = pin!(append_input(writer, self.chunk_bytes));
        let mut redraw = tokio::time::interval(PROGRESS_INTERVAL);
        // The progress line would overwrite what is typed, and would only repeat the confirmations.
        let shows_progress = !self.confirmations && !stdin().is_terminal();
        let progress = shows_progress.then(|| Progress::spinner(describe_progress(writer)));
        // This is the last entry whose confirmation was printed, if any.
        let mut printed = None;

        let result = loop {
            tokio::select! {
                result = &mut appending => break result,
                // `appending` does not notice a failure while it waits for input.
                error = writer.closed() => break Err(error.into()),
                Ok(confirmed) = writer.confirmed_beyond(printed), if self.confirmations => {
                    print_line(format_args!("confirmed {confirmed}"))?;
                    printed = Some(confirmed);
                }
                _ = redraw.tick() => if let Some(progress) = &progress {
                    progress.describe(describe_progress(writer));
                },
            }
        };

        // The loop may have ended before it printed the last confirmation.
        if self.confirmations
            && let Some(confirmed) = writer.last_add_confirmed()
            && printed.is_none_or(|last_printed| last_printed < confirmed)
        {
            print_line(format_args!("confirmed {confirmed}"))?;
        }
        result
    }
}

/// Appends the input and waits until all entries are confirmed. If the input ends with an error,
/// the entries before it are still confirmed.
async fn append_input(
    writer: &LedgerWriter,
    chunk_bytes: Option<usize>,
) -> Result<(), CommandError> {
    // The flush below waits for the confirmations.
    let append = async |entry: Bytes| writer.append(entry).await.map(drop);
    // A failed append returns at once. A failure of the input is the inner result, and is reported after the flush.
    let input_result = append_stdin(chunk_bytes, append).await?;
    writer.flush().await?;
    input_result.map_err(|reason| {
        let id = writer.id();
        CommandError::Failed(format!(
            "{reason}; all earlier entries are confirmed, and ledger {id} is still open: close it \
             with `{command}`",
            command = CommandLine::new("ledger recover").arg(id)
        ))
    })
}

fn describe_progress(writer: &LedgerWriter) -> String {
    let entries = EntryId::after(writer.last_add_confirmed());
    format!("ledger {}: {entries} entries confirmed", writer.id())
}
