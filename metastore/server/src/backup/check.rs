//! Checks a backup without restoring it.

use std::ops::{Bound, RangeBounds};
use std::path::Path;

use bytes::Bytes;
use inkfast_metastore::state::{Rows, StateError};
use inkfast_metastore::{KeyValue, Scan, Version, state};
use prost::Message;

use super::{BackupSummary, Header, Records};
use crate::proto::{Chunk, Totals};

/// Reads all chunks of a backup, and visits each. The error says what is wrong with the file.
pub(super) fn summary(
    path: &Path,
    visit: &mut dyn FnMut(&Chunk) -> Result<(), StateError>,
) -> Result<BackupSummary, String> {
    let (Header { cluster, last, .. }, mut records) = Records::open(path)?;

    let mut totals = Totals::default();
    let mut revision = Version::new(0);
    let declared_totals = loop {
        let record = records.next()?.ok_or("the file is truncated")?;
        let chunk = Chunk::decode(record).map_err(|error| error.to_string())?;
        for row in &chunk.rows {
            totals.count(row);
        }
        // One chunk has the row with the revision. In the others, it reads as 0.
        revision = revision.max(state::revision(&chunk).map_err(|error| error.0)?);
        visit(&chunk).map_err(|error| error.0)?;
        // Only the last chunk has an `end`, with the totals that the backup's writer has counted.
        if let Some(end) = chunk.end {
            break end;
        }
    };

    // No record may follow the last chunk.
    if declared_totals != totals || records.next()?.is_some() {
        return Err("the file is corrupt".to_owned());
    }
    Ok(BackupSummary {
        cluster,
        term: last.leader_id.term,
        entry: last.index,
        revision,
        rows: totals.rows,
        bytes: totals.bytes,
    })
}

/// The keys of a backup, and the state of one sequence.
#[doc(hidden)]
#[derive(Default)]
pub struct BackupContents {
    /// The keys.
    pub entries: Vec<KeyValue>,
    /// The next number of the sequence.
    pub next_number: u64,
}

impl BackupContents {
    /// Adds the keys that are stored in some rows, and the next number of a sequence.
    pub(super) fn add(&mut self, rows: &impl Rows, sequence: &str) -> Result<(), StateError> {
        // Only one chunk of a backup has the row of the sequence. In the others, the number reads as 0.
        self.next_number = self.next_number.max(state::next_number(rows, sequence)?);

        // The empty prefix matches all keys.
        let mut scan = Scan::new("");
        loop {
            let page = state::scan(rows, &scan)?;
            let last_key = page.entries.last().map(|last| last.key.clone());
            self.entries.extend(page.entries);
            if !page.more || last_key.is_none() {
                return Ok(());
            }
            scan.after = last_key;
        }
    }
}

impl Rows for Chunk {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        Ok(self.rows.iter().find(|row| row.key == key).map(|row| row.value.clone()))
    }

    fn walk(
        &self,
        from: Bound<Vec<u8>>,
    ) -> Result<impl Iterator<Item = Result<(Vec<u8>, Bytes), StateError>>, StateError> {
        let range = (from, Bound::Unbounded);
        let rows = self.rows.iter().map(|row| (row.key.to_vec(), row.value.clone()));
        Ok(rows.filter(move |(key, _)| range.contains(key)).map(Ok))
    }
}
