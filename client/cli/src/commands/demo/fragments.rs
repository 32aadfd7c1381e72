//! A picture of a ledger's fragments: which bookie stores which entries.

use std::ops::Range;

use inkfast::Replication;
use inkfast::ledger::{BookieId, Fragment, LedgerMetadata};

use super::STEP_INDENT;

/// The width of the column with the bookies' names.
const NAME_WIDTH: usize = 11;

/// The rows of the picture. A bookie's name is its row, counted from 1.
pub(super) struct Picture {
    bookies: Vec<BookieId>,
}

impl Picture {
    /// Begins with the bookies of the first ensemble, so that its stripes form a staircase.
    pub(super) fn of_ensemble(ensemble: &[BookieId]) -> Self {
        Self { bookies: ensemble.to_vec() }
    }

    /// Returns the name of a bookie. A new bookie gets the next row.
    pub(super) fn name(&mut self, bookie: BookieId) -> usize {
        if let Some(row) = self.bookies.iter().position(|known| *known == bookie) {
            return row + 1;
        }
        self.bookies.push(bookie);
        self.bookies.len()
    }

    /// Draws a column for each fragment that has entries. `end` is the number of entries in the ledger.
    pub(super) fn draw(mut self, metadata: &LedgerMetadata, end: u64) -> String {
        for bookie in metadata.bookies() {
            self.name(bookie);
        }
        let mut lines = vec![format!("{:STEP_INDENT$}{:NAME_WIDTH$}", "", "fragment")];
        for name in 1..=self.bookies.len() {
            lines.push(format!("{:STEP_INDENT$}{:NAME_WIDTH$}", "", format!("bookie {name}")));
        }

        for fragment in &metadata.fragments {
            let next_fragment = metadata.next_fragment_after(fragment.first);
            let entries = fragment.first.get()..next_fragment.map_or(end, |next| next.get());
            if entries.is_empty() {
                continue;
            }
            let mut column = vec![format!("entries {} to {}", entries.start, entries.end - 1)];
            for &bookie in &self.bookies {
                column.push(stripes(metadata.replication, fragment, entries.clone(), bookie));
            }

            let width = column.iter().map(String::len).max().unwrap_or(0) + 4;
            for (line, cell) in lines.iter_mut().zip(column) {
                line.push_str(&format!("{cell:width$}"));
            }
        }

        let lines: Vec<_> = lines.iter().map(|line| line.trim_end()).collect();
        lines.join("\n")
    }
}

/// Shows which of a fragment's first entries a bookie stores. The pattern repeats after as many entries as the ensemble
/// has bookies.
fn stripes(
    replication: Replication,
    fragment: &Fragment,
    entries: Range<u64>,
    bookie: BookieId,
) -> String {
    let Some(place) = fragment.ensemble.iter().position(|member| *member == bookie) else {
        return String::new();
    };

    let shown_end = entries.end.min(entries.start + replication.ensemble() as u64);
    let mut cells = Vec::new();
    for entry in entries.start..shown_end {
        let id = entry.to_string();
        if replication.write_set(entry).any(|member| member == place) {
            cells.push(id);
        } else {
            cells.push(" ".repeat(id.len()));
        }
    }
    if shown_end < entries.end {
        cells.push("...".to_owned());
    }
    cells.join(" ")
}

#[cfg(test)]
mod tests {
    use inkfast::ledger::{EntryId, LedgerId, Uuid};
    use inkfast_protocol::WriterId;

    use super::*;

    #[test]
    fn each_bookie_is_drawn_with_the_entries_of_its_write_sets() {
        let [a, b, c, d] = [4, 3, 2, 1].map(|number| BookieId(Uuid::from_u128(number)));
        let replication = Replication::new(3, 2, 2).unwrap();
        let ledger = LedgerId::new(0).unwrap();
        let mut metadata =
            LedgerMetadata::new(ledger, WriterId(Uuid::nil()), replication, vec![a, b, c]);
        metadata.change_ensemble(EntryId::new(10), 0, vec![a, d, c]);
        metadata.change_ensemble(EntryId::new(12), 0, vec![a, b, c]);

        let picture = Picture::of_ensemble(&[a, b, c]).draw(&metadata, 12);
        let lines: Vec<_> = picture.lines().map(|line| &line[STEP_INDENT..]).collect();
        let expected = [
            "fragment   entries 0 to 9    entries 10 to 11",
            "bookie 1   0   2 ...            11",
            "bookie 2   0 1   ...",
            "bookie 3     1 2 ...         10 11",
            "bookie 4                     10",
        ];
        assert_eq!(lines, expected);
    }
}
