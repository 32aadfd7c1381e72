//! `inkfast ledger list`.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write as _};

use inkfast::Client;
use inkfast::internal::Permissions;
use inkfast::ledger::{LedgerMetadata, LedgerState};
use inkfast_catalog::access::Subject;
use inkfast_control::audit::audited_bookies;
use inkfast_control::health::lost_ledgers;
use inkfast_control::topology::Topology;
use inkfast_control::writers::Writer;

use super::scan::{Scan, warn_of_empty_namespace};
use crate::commands::bookie_names;
use crate::error::CommandError;
use crate::output::{Format, Output, escaped};
use crate::views::key_values::KeyValuesView;
use crate::views::ledger::{LedgerView, ROW_HEAD, WriterView};

/// How much wider the column `WRITER` is than its head.
const WRITER_EXCESS: usize = 3;
const COLUMN_WIDTH: usize = 32;

/// The ledgers that `list` prints.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum StateFilter {
    /// Open ledgers
    Open,
    /// Open ledgers whose writer is gone, and those in recovery
    Abandoned,
    /// Ledgers whose recovery has started but not finished
    Recovering,
    /// Closed ledgers
    Closed,
    /// Ledgers with a bookie that is down, unresponsive or missing entries
    UnderReplicated,
    /// Ledgers with entries that no bookie has, and those without a writer whose end no recovery can decide
    Lost,
    /// Ledgers that violate their placement rule, or could be spread over more racks
    Misplaced,
}

#[derive(clap::Args)]
pub(crate) struct ListArgs {
    /// Lists only the ledgers of this namespace. Warns if it has none at all
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Lists only the ledgers that have this bookie in some fragment: its id, address, name or host
    #[arg(long, value_name = "ID-OR-ADDR")]
    bookie: Option<String>,
    /// Lists only ledgers in this state
    #[arg(long, value_enum)]
    state: Option<StateFilter>,
    /// Adds a column with this key of the custom metadata. Repeat it for several keys
    #[arg(long, value_name = "KEY")]
    column: Vec<String>,
    #[command(flatten)]
    output: Output,
}

/// Appends cells to a row of the table. Their width is fixed, because the rows are printed as they arrive.
fn with_columns(row: String, cells: impl Iterator<Item = String>) -> String {
    let widths = (0..).map(|index| ROW_HEAD.len() + WRITER_EXCESS + index * COLUMN_WIDTH);
    cells.zip(widths).fold(row, |row, (cell, width)| format!("{row:<width$}  {cell}"))
}

impl ListArgs {
    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        let bookie = match &self.bookie {
            Some(name) => Some(bookie_names::resolve(client.catalog(), name).await?),
            None => None,
        };
        // The audit queries the bookies, so it runs only for the filter that needs it.
        let under_replicated = match self.state {
            Some(StateFilter::UnderReplicated) => audited_bookies(client).await?.under_replicated(),
            _ => BTreeMap::new(),
        };
        let lost = match self.state {
            Some(StateFilter::Lost) => lost_ledgers(client).await?,
            _ => BTreeMap::new(),
        };
        let topology = Topology::expected(&*client.catalog().roster().await?);
        let is_misplaced = |metadata: &LedgerMetadata| topology.misplacement(metadata).is_some();

        let namespace = self.namespace.as_deref();
        let permissions = Permissions::read(client).await?;
        permissions.check_may_list_ledgers(namespace)?;

        let is_wanted = |metadata: &LedgerMetadata| {
            let has_state = match self.state {
                None => true,
                Some(StateFilter::Open) => metadata.state == LedgerState::Open,
                Some(StateFilter::Abandoned) => metadata.entry_count().is_none(),
                Some(StateFilter::Recovering) => metadata.state == LedgerState::InRecovery,
                Some(StateFilter::Closed) => metadata.entry_count().is_some(),
                Some(StateFilter::UnderReplicated) => {
                    under_replicated.contains_key(&metadata.ledger)
                }
                Some(StateFilter::Lost) => lost.contains_key(&metadata.ledger),
                Some(StateFilter::Misplaced) => is_misplaced(metadata),
            };
            has_state
                && bookie.is_none_or(|bookie| metadata.bookies().contains(&bookie))
                && permissions.may_list(&Subject::of(metadata))
        };
        warn_of_empty_namespace(client, namespace).await;
        let mut scan = Scan::new(client, namespace, is_wanted);
        let mut stdout = BufWriter::new(io::stdout().lock());

        let is_json = matches!(self.output.format, Format::Json);
        // Each ledger is printed as it arrives, so the brackets and commas of the JSON array are written here.
        let head =
            escaped(&with_columns(ROW_HEAD.to_owned(), self.column.iter().cloned())).into_owned();
        let (header, footer) = if is_json { ("[", "\n]\n") } else { (head.as_str(), "\n") };
        stdout.write_all(header.as_bytes())?;

        let mut is_first_row = true;
        while let Some(page) = scan.next_page().await? {
            for (metadata, writer) in page {
                if self.state == Some(StateFilter::Abandoned)
                    && !writer.is_some_and(Writer::is_gone)
                {
                    continue;
                }
                let mut view = LedgerView::new(&metadata);
                view.writer = writer.map(WriterView::from);
                view.misplaced = Some(is_misplaced(&metadata));
                view.custom_metadata = Some(KeyValuesView::new(metadata.application_metadata()));
                if is_json {
                    let comma = if is_first_row { "" } else { "," };
                    let object = serde_json::to_string(&view).map_err(io::Error::from)?;
                    write!(stdout, "{comma}\n  {}", escaped(&object))?;
                } else {
                    let custom = metadata.application_metadata();
                    let values = self.column.iter().map(|key| match custom.get(key) {
                        Some(value) => String::from_utf8_lossy(value).into_owned(),
                        None => "-".to_owned(),
                    });
                    write!(stdout, "\n{}", escaped(&with_columns(view.row(), values)))?;
                }
                is_first_row = false;
            }
        }
        stdout.write_all(footer.as_bytes())?;
        Ok(stdout.flush()?)
    }
}
