//! The rows of the state in a table of redb.

use std::fmt::Display;
use std::ops::Bound;

use bytes::Bytes;
use inkfast_metastore::state::{Rows, RowsMut, StateError};
use redb::{ReadOnlyTable, ReadableTable, ReadableTableMetadata, Table};

/// The rows of the state, in a table of redb that is open for reading or for writing.
pub struct StateTable<T>(pub(crate) T);

/// The rows as they were when the read transaction began.
pub(crate) type StateReader = StateTable<ReadOnlyTable<&'static [u8], &'static [u8]>>;

impl StateReader {
    /// Returns how many bytes the rows take in the file. Reads all of its pages.
    pub(crate) fn used_bytes(&self) -> Result<u64, StateError> {
        let stats = self.0.stats().map_err(state_error)?;
        Ok(stats.stored_bytes() + stats.metadata_bytes() + stats.fragmented_bytes())
    }
}

/// The rows in an open write transaction.
pub type StateWriter<'t> = StateTable<Table<'t, &'static [u8], &'static [u8]>>;

impl<T: ReadableTable<&'static [u8], &'static [u8]>> Rows for StateTable<T> {
    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, StateError> {
        let value = self.0.get(row).map_err(state_error)?;
        Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
    }

    /// Iterates over the keys and values of the rows in key order, from the key `start` to the end of the table.
    fn walk(
        &self,
        start: Bound<Vec<u8>>,
    ) -> Result<impl Iterator<Item = Result<(Vec<u8>, Bytes), StateError>>, StateError> {
        let start = start.as_ref().map(Vec::as_slice);
        let rows = self.0.range((start, Bound::Unbounded)).map_err(state_error)?;
        Ok(rows.map(|row| {
            let (key, value) = row.map_err(state_error)?;
            Ok((key.value().to_vec(), Bytes::copy_from_slice(value.value())))
        }))
    }
}

impl RowsMut for StateWriter<'_> {
    fn insert(&mut self, row: &[u8], value: &[u8]) -> Result<(), StateError> {
        self.0.insert(row, value).map_err(state_error)?;
        Ok(())
    }

    fn remove(&mut self, row: &[u8]) -> Result<(), StateError> {
        self.0.remove(row).map_err(state_error)?;
        Ok(())
    }
}

pub(crate) fn state_error(error: impl Display) -> StateError {
    StateError(error.to_string())
}
