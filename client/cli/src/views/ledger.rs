//! The metadata of a ledger, as JSON and as text.
//!
//! The *doubt* of a forced end is the admin's description of what may be missing.

use std::collections::BTreeMap;
use std::fmt;
use std::slice;
use std::time::Duration;

use inkfast::admin::ForcedEnd;
use inkfast::admin::LostRange;
use inkfast::ledger::{BookieId, EntryId, LedgerMetadata, LedgerReader, LedgerState};
use inkfast::{Client, Error};
use inkfast_catalog::Registration;
use inkfast_control::topology::Topology;
use inkfast_control::writers::{Writer, WriterQuery};
use inkfast_text::shell::CommandLine;
use serde::Serialize;
use tokio::time::timeout;

use super::key_values::KeyValuesView;
use crate::advice::LOOKUP_TIMEOUT;
use crate::output::{date, escaped, or_dash};

/// The printed metadata. The field names are part of the JSON output.
#[derive(Serialize)]
pub(crate) struct LedgerView<'a> {
    ledger: u64,
    state: &'static str,
    /// What the bookies know about the writer of an open ledger. Only in `list` and `show`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) writer: Option<WriterView>,
    /// Null while the ledger is open, and if it is empty.
    last_entry: Option<u64>,
    /// Null while the ledger is open.
    length_bytes: Option<u64>,
    namespace: &'a str,
    /// The log that the ledger is a segment of, if it is one.
    log: Option<&'a str>,
    owner: &'a str,
    ensemble: usize,
    write_quorum: usize,
    ack_quorum: usize,
    strict_racks: bool,
    survive_rack_loss: bool,
    group: Option<String>,
    /// Whether replicas are in the wrong racks or group. Only in `list` and `show`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) misplaced: Option<bool>,
    /// The keys and values that the application has set. Only in `show`, and in the list of a namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) custom_metadata: Option<KeyValuesView>,
    created_at_ms: u64,
    fragments: Vec<FragmentView>,
    /// The last entry of an open ledger that is known to be confirmed. Only in `show`.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_confirmed: Option<u64>,
    /// Whether entries after `last_confirmed` may be confirmed, as after a crash of the writer. Only in `show`.
    #[serde(skip_serializing_if = "Option::is_none")]
    may_be_incomplete: Option<bool>,
    /// The address of each bookie, null while it is down. Only in `show`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    addresses: BTreeMap<String, Option<String>>,
    /// Set if the ledger was closed without a recovery, because replicas were lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    forced_end: Option<ForcedEndView<'a>>,
    /// The entries whose loss an admin has accepted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost_entries: Vec<LostView>,
}

/// The writer of an open ledger. The names are part of the JSON output.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WriterView {
    Connected,
    None,
    Unknown,
}

/// A range of entries, of which `count` are lost.
#[derive(Serialize)]
struct LostView {
    first_entry: u64,
    last_entry: u64,
    count: u64,
}

#[derive(Serialize)]
struct ForcedEndView<'a> {
    by: &'a str,
    at_ms: u64,
    doubt: &'a str,
}

#[derive(Serialize)]
struct FragmentView {
    first_entry: u64,
    bookies: Vec<String>,
}

/// The header of the table of [`LedgerView::row`]s.
pub(crate) const ROW_HEAD: &str = "  LEDGER  STATE        LAST ENTRY         BYTES  NAMESPACE         OWNER             LOG               WRITER";

impl<'a> LedgerView<'a> {
    /// Converts the metadata. The fields that only some commands print are left empty.
    pub(crate) fn new(metadata: &'a LedgerMetadata) -> Self {
        let (state, last, length_bytes) = match metadata.state {
            LedgerState::Open => ("open", None, None),
            LedgerState::InRecovery => ("in recovery", None, None),
            LedgerState::Closed { last, length } => ("closed", last, Some(length)),
        };
        let fragments = metadata.fragments.iter().map(|fragment| FragmentView {
            first_entry: fragment.first.get(),
            bookies: fragment.ensemble.iter().map(ToString::to_string).collect(),
        });
        let lost_view = |range: &LostRange| LostView {
            first_entry: range.first.get(),
            last_entry: range.last.get(),
            count: range.count(),
        };
        let placement = metadata.placement();
        Self {
            ledger: metadata.ledger.get(),
            state,
            writer: None,
            last_entry: last.map(EntryId::get),
            length_bytes,
            namespace: &metadata.namespace,
            log: metadata.log.as_deref(),
            owner: &metadata.owner,
            ensemble: metadata.replication.ensemble(),
            write_quorum: metadata.replication.write_quorum(),
            ack_quorum: metadata.replication.ack_quorum(),
            strict_racks: placement.strict_racks,
            survive_rack_loss: placement.survive_rack_loss,
            group: placement.group.map(|group| group.to_string()),
            misplaced: None,
            custom_metadata: None,
            created_at_ms: metadata.created_at_ms,
            fragments: fragments.collect(),
            last_confirmed: None,
            may_be_incomplete: None,
            addresses: BTreeMap::new(),
            lost_entries: metadata.lost_entries().ranges().iter().map(lost_view).collect(),
            forced_end: metadata
                .forced_end
                .as_deref()
                .map(|ForcedEnd { by, at_ms, doubt }| ForcedEndView { by, at_ms: *at_ms, doubt }),
        }
    }

    /// Describes a ledger with its placement, its bookies' addresses and, unless it is closed, its writer and its end.
    /// The end stays unknown if the bookies fail, or do not respond in time.
    pub(crate) async fn read(
        client: &Client,
        reader: &LedgerReader,
        metadata: &'a LedgerMetadata,
        end_timeout: Duration,
    ) -> Result<Self, Error> {
        let mut view = Self::new(metadata);
        let roster = client.catalog().roster().await?;
        view.misplaced = Some(Topology::expected(&roster).misplacement(metadata).is_some());
        view.set_addresses(&client.catalog().registrations().await?);
        view.may_be_incomplete = Some(false);
        if metadata.entry_count().is_some() {
            return Ok(view);
        }

        let mut query = WriterQuery::new(client, LOOKUP_TIMEOUT);
        let (writers, end) = tokio::join!(
            query.writers(&roster, slice::from_ref(metadata)),
            timeout(end_timeout, reader.read_end())
        );
        view.writer = writers.get(&metadata.ledger).map(|writer| WriterView::from(*writer));
        let end = end.ok().and_then(Result::ok);
        view.last_confirmed = end.and_then(|end| end.last).map(EntryId::get);
        view.may_be_incomplete = Some(end.is_none_or(|end| end.may_be_incomplete));
        Ok(view)
    }

    /// Adds where the ledger's bookies run.
    fn set_addresses(&mut self, running: &[(BookieId, Registration)]) {
        let bookies = self.fragments.iter().flat_map(|fragment| &fragment.bookies);
        let address = |id: &String| {
            let (_, registration) = running.iter().find(|(bookie, _)| bookie.to_string() == *id)?;
            registration.addresses.first().cloned()
        };
        self.addresses = bookies.map(|id| (id.clone(), address(id))).collect();
    }

    /// Returns the state and the end of the ledger in one line.
    pub(crate) fn summary(&self) -> String {
        let Self { ledger, state, .. } = self;
        // Only a closed ledger has a length.
        match (self.last_entry, self.length_bytes) {
            (Some(last), Some(length)) => {
                format!("ledger {ledger} {state}, last entry {last}, {length} bytes")
            }
            (None, Some(_)) => format!("ledger {ledger} {state}, no entries"),
            _ => format!("ledger {ledger} {state}"),
        }
    }

    /// Returns the ledger as a row of a table.
    pub(crate) fn row(&self) -> String {
        let Self { ledger, state, namespace, owner, log, .. } = self;
        let last = or_dash(self.last_entry);
        let length = or_dash(self.length_bytes);
        let log = log.unwrap_or("-");
        let writer = or_dash(self.writer);
        let note = if self.misplaced == Some(true) { "  (misplaced)" } else { "" };
        format!(
            "{ledger:>8}  {state:<11}  {last:>10}  {length:>12}  {namespace:<16}  {owner:<16}  {log:<16}  {writer}{note}"
        )
    }
}

impl fmt::Display for LedgerView<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.summary())?;
        if let Some(last) = self.last_confirmed {
            writeln!(f, "confirmed     up to entry {last}")?;
        }
        if self.may_be_incomplete == Some(true) {
            writeln!(
                f,
                "end           later entries may be confirmed: {}",
                ledger_recovery_advice(self.ledger)
            )?;
        }
        if let Some(writer) = self.writer {
            writeln!(f, "writer        {writer}")?;
        }
        writeln!(f, "namespace     {}", escaped(self.namespace))?;
        if let Some(log) = self.log {
            writeln!(f, "log           {log}")?;
        }
        writeln!(f, "owner         {}", escaped(self.owner))?;
        writeln!(f, "created       {} UTC", date(self.created_at_ms))?;
        writeln!(f, "ensemble      {}", self.ensemble)?;
        writeln!(f, "write quorum  {}", self.write_quorum)?;
        write!(f, "ack quorum    {}", self.ack_quorum)?;

        let mut placement_notes = Vec::new();
        if self.strict_racks {
            placement_notes.push("strict racks".to_owned());
        }
        if self.survive_rack_loss {
            placement_notes.push("survive rack loss".to_owned());
        }
        if let Some(group) = &self.group {
            placement_notes.push(format!("group {group}"));
        }
        if self.misplaced == Some(true) {
            placement_notes.push("MISPLACED".to_owned());
        }
        if !placement_notes.is_empty() {
            write!(f, "\nplacement     {}", placement_notes.join(", "))?;
        }
        if let Some(custom_metadata) = &self.custom_metadata {
            write!(f, "{}", custom_metadata.lines("metadata      "))?;
        }

        for FragmentView { first_entry, bookies } in &self.fragments {
            write!(f, "\nfrom entry {first_entry} on bookies")?;
            for bookie in bookies {
                let address = self.addresses.get(bookie).and_then(Option::as_deref);
                write!(f, "\n  {bookie}  {}", address.unwrap_or("down"))?;
            }
        }

        for LostView { first_entry, last_entry, count } in &self.lost_entries {
            write!(f, "\nlost          {count} of the entries {first_entry} to {last_entry}")?;
        }
        if let Some(ForcedEndView { by, doubt, .. }) = &self.forced_end {
            write!(f, "\nforce-closed by {by}; entries may be lost:\n{doubt}")?;
        }
        Ok(())
    }
}

impl From<Writer> for WriterView {
    fn from(writer: Writer) -> Self {
        match writer {
            Writer::Connected => Self::Connected,
            Writer::Gone { .. } => Self::None,
            Writer::Unknown => Self::Unknown,
        }
    }
}

impl fmt::Display for WriterView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connected => "connected",
            Self::None => "none",
            Self::Unknown => "unknown",
        })
    }
}

/// Says how to get the last entries of a ledger whose end is in doubt.
pub(crate) fn ledger_recovery_advice(ledger: u64) -> String {
    let command = CommandLine::new("ledger recover").arg(ledger);
    format!("if the writer has crashed, `{command}` recovers them")
}
