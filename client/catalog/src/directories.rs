//! The metastore's record of each bookie's data directories. A bookie compares it with its disks to detect a
//! directory that was rolled back.

use std::collections::BTreeSet;

use inkfast_metastore::{KeyValue, Version};
use inkfast_protocol::{BookieId, LedgerId};
use prost::Message;
use uuid::Uuid;

pub use crate::proto::DirectoryState;
use crate::store::{at, provided};
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind};

impl DirectoryState {
    /// Returns the first ledger that cannot be missing records in the directory; none if no ledger can.
    pub fn complete_from(&self) -> Option<LedgerId> {
        self.incomplete_below.and_then(LedgerId::new)
    }
}

impl Catalog {
    /// Returns what is known of a bookie's data directory with this log, and its version.
    pub async fn directory(
        &self,
        bookie: BookieId,
        log: Uuid,
    ) -> Result<Option<(Version, DirectoryState)>, CatalogError> {
        self.get_versioned(Key::Directory(bookie, log)).await
    }

    /// Returns the record of each data directory that a bookie has had: its journal's id, its version and its state.
    pub async fn directories_of(
        &self,
        bookie: BookieId,
    ) -> Result<Vec<(Uuid, Version, DirectoryState)>, CatalogError> {
        let (entries, _) = self.all_under(&Kind::Directory.within(&bookie)).await?;
        let parse = |entry: &KeyValue| match Key::of(entry)? {
            Key::Directory(_, journal) => Ok((journal, entry.version, DirectoryState::of(entry)?)),
            _ => Err(CatalogError::corrupt(&entry.key, "expected the key of a directory")),
        };
        entries.iter().map(parse).collect()
    }

    /// Replaces what is known of a data directory, if it still has the version `expected`: none if
    /// nothing was known.
    pub async fn replace_directory(
        &self,
        bookie: BookieId,
        journal: Uuid,
        expected: Option<Version>,
        state: &DirectoryState,
    ) -> Result<(), CatalogError> {
        let key = Key::Directory(bookie, journal);
        self.commit(provided([at(key.clone(), expected)]).put(key, state.encode_to_vec())).await?;
        Ok(())
    }

    /// Replaces lost data directories of a bookie by new, empty ones.
    ///
    /// This raises the recorded incarnation of the directories that are `new`, and of all that are not `kept`, as
    /// if they had missed a start. So the bookie finds them incomplete, also if a lost one comes back.
    ///
    /// An *incarnation* counts the starts with a directory. `kept` and `new` hold the ids of the directories' journals.
    pub async fn replace_lost_directories(
        &self,
        bookie: BookieId,
        kept: &BTreeSet<Uuid>,
        new: &[Uuid],
    ) -> Result<(), CatalogError> {
        let mut unrecorded: BTreeSet<_> = new.iter().copied().collect();
        for (journal, version, mut state) in self.directories_of(bookie).await? {
            if kept.contains(&journal) {
                continue;
            }
            // If an earlier attempt has recorded a new directory, that record stays as it is.
            let is_new = unrecorded.remove(&journal);
            if !is_new {
                state.incarnation += 1;
                self.replace_directory(bookie, journal, Some(version), &state).await?;
            }
        }

        // A new directory has had no start, so incarnation 1 is already ahead of it.
        let state = DirectoryState { incarnation: 1, ..DirectoryState::default() };
        for journal in unrecorded {
            self.replace_directory(bookie, journal, None, &state).await?;
        }
        Ok(())
    }
}
