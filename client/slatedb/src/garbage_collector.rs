//! Trims the log once SlateDB has flushed its rows to the object store.

use std::ops::Bound;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use inkfast::{Error, Log};
use slatedb::wal::{WalError, WalFileRange, WalGc};

use crate::{position, wal_error};

pub(crate) struct Trimmer {
    pub(crate) log: Log,
}

#[async_trait]
impl WalGc for Trimmer {
    async fn collect(
        &self,
        referenced_ranges: Vec<WalFileRange>,
        min_age: Duration,
        dry_run: bool,
    ) -> Result<(), WalError> {
        let first = |range: &WalFileRange| match range.0 {
            Bound::Included(first) => position(first),
            Bound::Excluded(before) => before,
            Bound::Unbounded => 0,
        };
        let Some(needed) = referenced_ranges.iter().map(first).min() else { return Ok(()) };
        if dry_run {
            return Ok(());
        }
        let young = SystemTime::now().checked_sub(min_age).unwrap_or(UNIX_EPOCH);
        let trim = async {
            let young = self.log.position_at(young).await?;
            self.log.trim(needed.min(young)).await
        };
        match trim.await {
            Ok(_) | Err(Error::LogNotFound(_) | Error::LogDeleted(_)) => Ok(()),
            Err(error) => Err(wal_error(error)),
        }
    }
}
