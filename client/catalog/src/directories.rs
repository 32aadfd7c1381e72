//! The metastore's record of each bookie's data directories. A bookie compares it with its disks to detect a
//! directory that was rolled back.

use std::collections::BTreeSet;

use inkfast_metastore::{KeyValue, Scan, Transaction, Version};
use inkfast_protocol::{BookieId, LedgerId};
use prost::Message;
use uuid::Uuid;

use super::{Catalog, damaged};
use crate::CatalogError;
pub use crate::proto::DirectoryState;

const DIRECTORIES: &str = "directories/";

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
        let found = self.store.get(&directory_key(bookie, log)).await?;
        found.map(|found| Ok((found.version, decode(&found)?))).transpose()
    }

    /// Returns the logs of all data directories that a bookie has had, and what is known of each.
    pub async fn directories_of(
        &self,
        bookie: BookieId,
    ) -> Result<Vec<(Uuid, Version, DirectoryState)>, CatalogError> {
        // A bookie has far fewer directories than a page has entries.
        let page = self.store.scan(Scan::new(format!("{DIRECTORIES}{bookie}/"))).await?;
        let known = page.entries.iter().map(|found| {
            let log = found.key.rsplit('/').next().and_then(|log| Uuid::parse_str(log).ok());
            let log = log.ok_or_else(|| {
                CatalogError::Invalid(format!("metastore key {} is corrupt", found.key))
            });
            Ok((log?, found.version, decode(found)?))
        });
        known.collect()
    }

    /// Replaces what is known of a data directory, if it still has the version `expected`: none if
    /// nothing was known.
    pub async fn replace_directory(
        &self,
        bookie: BookieId,
        log: Uuid,
        expected: Option<Version>,
        state: &DirectoryState,
    ) -> Result<(), CatalogError> {
        let key = directory_key(bookie, log);
        let transaction = match expected {
            Some(version) => Transaction::new().replace(key, version, state.encode_to_vec()),
            None => Transaction::new().create(key, state.encode_to_vec()),
        };
        self.store.commit(transaction).await?;
        Ok(())
    }

    /// Replaces lost data directories of a bookie by new, empty ones.
    ///
    /// Of the directories with the `new` logs and of all that are not `kept`, a start is recorded that they
    /// know nothing of. So the bookie finds them incomplete, also if a lost one comes back.
    pub async fn replace_lost_directories(
        &self,
        bookie: BookieId,
        kept: &BTreeSet<Uuid>,
        new: &[Uuid],
    ) -> Result<(), CatalogError> {
        for (log, version, mut state) in self.directories_of(bookie).await? {
            if !kept.contains(&log) {
                state.incarnation += 1;
                self.replace_directory(bookie, log, Some(version), &state).await?;
            }
        }
        let state = DirectoryState { incarnation: 1, ..DirectoryState::default() };
        for log in new {
            self.replace_directory(bookie, *log, None, &state).await?;
        }
        Ok(())
    }
}

pub(crate) fn directory_key(bookie: BookieId, log: Uuid) -> String {
    format!("{DIRECTORIES}{bookie}/{log}")
}

fn decode(found: &KeyValue) -> Result<DirectoryState, CatalogError> {
    DirectoryState::decode(found.value.clone()).map_err(|error| damaged(&found.key, &error))
}
