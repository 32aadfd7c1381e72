//! The cursors of a log, as JSON and as text.

use std::fmt;

use inkfast::{Client, Error, Log};
use inkfast_protocol::log::Positions;
use serde::Serialize;

use super::log::figure;
use crate::output::table;

/// The printed cursors. The field names are part of the JSON output.
#[derive(Serialize)]
pub(crate) struct CursorsView(Vec<CursorView>);

#[derive(Serialize)]
struct CursorView {
    cursor: String,
    position: u64,
    /// The number of positions from the cursor to the end of the log. Null if the end cannot be determined.
    lag: Option<u64>,
    /// The number of records among these positions.
    records_behind: Option<u64>,
    /// The number of records that were trimmed before the cursor has passed them. Null if a gap was among them.
    missed: Option<u64>,
    /// The client that the cursor belongs to. Null until a client has moved it.
    owner: Option<String>,
    /// Whether the cursor keeps records that have expired.
    holds_retention: bool,
}

impl CursorsView {
    /// Reads a log's cursors. Without the log's `positions`, their lag is unknown. `held_by` names the cursor that
    /// keeps expired records from being trimmed, if there is one.
    pub(crate) async fn read(
        client: &Client,
        log: &Log,
        positions: Option<&Positions>,
        held_by: Option<&str>,
    ) -> Result<Self, Error> {
        let catalog = client.catalog();
        let metadata = catalog.log(log.name()).await?;
        let metadata = metadata.ok_or_else(|| Error::LogNotFound(log.name().to_owned()))?;
        let mut owners = catalog.cursor_owners(metadata.value.id).await?;
        let view = |(cursor, position): (String, u64)| CursorView {
            position,
            lag: positions.map(|positions| positions.end.saturating_sub(position)),
            records_behind: positions.map(|positions| positions.records_from(position)),
            missed: metadata.value.trimmed_records_from(position),
            owner: owners.remove(&cursor),
            holds_retention: held_by == Some(&cursor),
            cursor,
        };
        Ok(Self(log.cursors().await?.into_iter().map(view).collect()))
    }
}

impl fmt::Display for CursorsView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = |cursor: &CursorView| {
            [
                cursor.position.to_string(),
                figure(cursor.records_behind),
                figure(cursor.missed),
                cursor.owner.as_deref().unwrap_or("-").to_owned(),
                if cursor.holds_retention { "yes" } else { "no" }.to_owned(),
                cursor.cursor.clone(),
            ]
        };
        let heads = ["POSITION", "LAG", "MISSED", "OWNER", "HOLDS RETENTION", "CURSOR"];
        f.write_str(&table(heads, 3, &self.0.iter().map(row).collect::<Vec<_>>()))
    }
}
