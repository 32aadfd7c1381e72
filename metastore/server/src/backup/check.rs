//! Checks a backup without restoring it.

use std::ops::{Bound, RangeBounds};
use std::path::Path;

use bytes::Bytes;
use inkfast_metastore::state::{Rows, StateError};
use inkfast_metastore::{KeyValue, Scan, Version, state};
use prost::Message;

use super::{BackupSummary, Header, Records};
use crate::proto::{Chunk, Totals};

/// Reads all chunks of a backup, and visits its keys. The error says what is wrong with the file.
pub(super) fn summary(
    path: &Path,
    visit: &mut dyn FnMut(KeyValue),
) -> Result<BackupSummary, String> {
    let (Header { cluster, last, .. }, mut records) = Records::open(path)?;
    let mut totals = Totals::default();
    let mut revision = Version::new(0);
    let end = loop {
        let chunk = records.next()?.ok_or("the file is truncated")?;
        let chunk = Chunk::decode(chunk).map_err(|error| error.to_string())?;
        chunk.rows.iter().for_each(|row| totals.count(row));
        // One chunk has the row with the revision. In the others, it reads as 0.
        revision = revision.max(state::revision(&chunk).map_err(|error| error.0)?);
        visit_keys(&chunk, visit).map_err(|error| error.0)?;
        if let Some(end) = chunk.end {
            break end;
        }
    };
    if end != totals || records.next()?.is_some() {
        return Err("the file is corrupt".to_owned());
    }
    let Totals { rows, bytes, .. } = totals;
    let (term, entry) = (last.leader_id.term, last.index);
    Ok(BackupSummary { cluster, term, entry, revision, rows, bytes })
}

/// Visits all keys of some rows.
pub(super) fn visit_keys(
    rows: &impl Rows,
    visit: &mut dyn FnMut(KeyValue),
) -> Result<(), StateError> {
    let mut scan = Some(Scan::new(""));
    while let Some(next) = scan {
        let page = state::scan(rows, &next)?;
        let after = page.entries.last().filter(|_| page.more).map(|last| last.key.clone());
        scan = after.map(|after| Scan { after: Some(after), ..next });
        page.entries.into_iter().for_each(&mut *visit);
    }
    Ok(())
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
