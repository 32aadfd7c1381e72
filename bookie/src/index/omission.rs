//! The index's *omission*: the records that are missing from it although they precede its journal position.

use std::fmt;

use inkfast_protocol::LedgerId;
use redb::{ReadableTable, Table};

use super::database::{decode_row, encode_row};
use super::error::IndexError;
use crate::journal::JournalFileNumber;
use crate::proto::GapRow;

/// The key of the omission's row, which exists only while there is an omission.
const META_OMISSION: &str = "damaged";

/// Records that the index lacks. A ledger that may have some of them may be fenced, and none of its
/// entries is certainly absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexOmission {
    /// The first ledger that was created after the missing records were written: no record of this
    /// and later ledgers is missing. Until it is known, the omission concerns every ledger.
    pub(crate) complete_from: Option<LedgerId>,
    /// During a rebuild, the journal files before this one are still to be read.
    pub(crate) unread_before: Option<JournalFileNumber>,
    /// The journal is corrupt in a part that was not indexed.
    pub(crate) corrupt: bool,
}

impl IndexOmission {
    /// Returns whether records of any ledger may be missing.
    pub(crate) const fn concerns_all(&self) -> bool {
        self.complete_from.is_none()
    }

    /// Returns whether the index is being rebuilt, and still lacks whole journal files.
    pub(crate) const fn is_rebuilding(self) -> bool {
        self.unread_before.is_some()
    }

    /// Returns whether the omission is permanent for the ledgers that it concerns. Until then, a rebuild may still end
    /// it.
    pub(crate) const fn is_final(&self) -> bool {
        self.unread_before.is_none() && self.complete_from.is_some()
    }

    /// Returns whether records of a ledger may be missing.
    pub(crate) fn concerns(&self, ledger: LedgerId) -> bool {
        self.complete_from.is_none_or(|complete| ledger < complete)
    }
}

/// Displays the reason for which a ledger's state is unknown.
impl fmt::Display for IndexOmission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.unread_before {
            Some(_) => {
                "the index is being rebuilt, and a fence or entries of the ledger may not be found yet"
            }
            None => "the journal is corrupt, and a fence or entries of the ledger may be lost",
        })
    }
}

/// Reads which records the index lacks. Returns `None` if the index is complete.
pub(super) fn omission(
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<Option<IndexOmission>, IndexError> {
    let Some(row) = meta.get(META_OMISSION)? else { return Ok(None) };
    if row.value().is_empty() {
        // The first release writes an empty row, which says only that some part of the journal was lost.
        return Ok(Some(IndexOmission { complete_from: None, unread_before: None, corrupt: true }));
    }

    // `GapRow` is the stored form of an omission. It is unrelated to a gap in a log.
    let row: GapRow = decode_row(META_OMISSION.as_bytes(), row.value(), "the omission")?;
    Ok(Some(IndexOmission {
        complete_from: row.complete_from.and_then(LedgerId::new),
        unread_before: row.unread_before.map(JournalFileNumber),
        corrupt: row.damaged,
    }))
}

/// Stores which records the index lacks. `None` marks the index as complete.
pub(super) fn set_omission(
    meta: &mut Table<'_, &'static str, &'static [u8]>,
    omission: Option<IndexOmission>,
) -> Result<(), IndexError> {
    let Some(IndexOmission { complete_from, unread_before, corrupt }) = omission else {
        meta.remove(META_OMISSION)?;
        return Ok(());
    };
    let row = GapRow {
        complete_from: complete_from.map(LedgerId::get),
        unread_before: unread_before.map(|file| file.0),
        damaged: corrupt,
    };
    meta.insert(META_OMISSION, encode_row(META_OMISSION.as_bytes(), &row).as_slice())?;
    Ok(())
}
