//! The records that are missing from the index although they precede its journal position.

use std::fmt;

use inkfast_protocol::LedgerId;
use redb::{ReadableTable, Table};

use super::database::{decode_row, encode_row};
use super::error::IndexError;
use crate::journal::SegmentNumber;
use crate::proto::GapRow;

/// The key of the gap's row, which exists only while there is a gap.
const META_GAP: &str = "damaged";

/// Records that the index lacks. A ledger that may have some of them may be fenced, and none of its
/// entries is certainly absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexGap {
    /// The first ledger that was created after the missing records were written: no record of this
    /// and later ledgers is missing. Until it is known, the gap concerns every ledger.
    pub(crate) complete_from: Option<LedgerId>,
    /// During a rebuild, the segments before this one are still to be read.
    pub(crate) unread_before: Option<SegmentNumber>,
    /// The journal is corrupt in a part that was not indexed.
    pub(crate) corrupt: bool,
}

impl IndexGap {
    /// Returns whether records of any ledger may be missing.
    pub(crate) const fn concerns_all(&self) -> bool {
        self.complete_from.is_none()
    }

    /// Returns whether the gap stays for the ledgers that it concerns. Otherwise a rebuild may
    /// close it.
    pub(crate) const fn is_final(&self) -> bool {
        self.unread_before.is_none() && self.complete_from.is_some()
    }

    /// Returns whether records of a ledger may be missing.
    pub(crate) fn concerns(&self, ledger: LedgerId) -> bool {
        self.complete_from.is_none_or(|complete| ledger < complete)
    }
}

/// Displays the reason for which a ledger's state is unknown.
impl fmt::Display for IndexGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.unread_before {
            Some(_) => {
                "the index is being rebuilt, and a fence or entries of the ledger may not be found yet"
            }
            None => "the journal is corrupt, and a fence or entries of the ledger may be lost",
        })
    }
}

pub(super) fn gap(
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<Option<IndexGap>, IndexError> {
    let Some(row) = meta.get(META_GAP)? else { return Ok(None) };
    if row.value().is_empty() {
        // The first release stores only that some of the journal was lost.
        return Ok(Some(IndexGap { complete_from: None, unread_before: None, corrupt: true }));
    }
    let row: GapRow = decode_row(META_GAP.as_bytes(), row.value(), "the gap")?;
    Ok(Some(IndexGap {
        complete_from: row.complete_from.and_then(LedgerId::new),
        unread_before: row.unread_before.map(SegmentNumber),
        corrupt: row.damaged,
    }))
}

pub(super) fn set_gap(
    meta: &mut Table<'_, &'static str, &'static [u8]>,
    gap: Option<IndexGap>,
) -> Result<(), IndexError> {
    let Some(IndexGap { complete_from, unread_before, corrupt }) = gap else {
        meta.remove(META_GAP)?;
        return Ok(());
    };
    let row = GapRow {
        complete_from: complete_from.map(LedgerId::get),
        unread_before: unread_before.map(|segment| segment.0),
        damaged: corrupt,
    };
    meta.insert(META_GAP, encode_row(META_GAP.as_bytes(), &row).as_slice())?;
    Ok(())
}
