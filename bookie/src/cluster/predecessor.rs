//! Ensures that only one process serves a bookie.
//!
//! A data directory may have been copied while its bookie was running. The copy is
//! indistinguishable from the original, and if both served requests, each would report entries as
//! absent that only the other has acknowledged. So a process serves nothing while another process
//! is registered with its bookie id. A restart in place does not wait, because the directories show
//! that the previous process has exited.
//!
//! If that other process responds, the directories are copies. They are marked, so that they do not take the bookie's
//! place during its next restart either. Only a [declared rollback](crate::preparation) lets them start.
//!
//! Conversely, a process shuts down when it detects a newer one. See
//! [`inkfast_catalog::processes`].

use std::time::Duration;

use inkfast_catalog::{Catalog, Registration};
use inkfast_disk::Executor;
use inkfast_metastore::Version;
use inkfast_protocol::BookieId;
use inkfast_wire::{Endpoint, Remote};
use tokio::time::sleep;
use uuid::Uuid;

use super::newcomer::remote_of;
use crate::directories::ownership::Directory;
use crate::{Error, preparation};

/// How often the registration is read while another process has it.
const INTERVAL: Duration = Duration::from_secs(1);

/// The previous process of a bookie.
pub(crate) struct Predecessor {
    pub(crate) catalog: Catalog,
    /// Connects to it.
    pub(crate) endpoint: Endpoint,
    pub(crate) bookie: BookieId,
    /// The processes that are known to have exited.
    pub(crate) ended: Vec<Uuid>,
    /// The directories that this process has locked. There is at least one.
    pub(crate) directories: Vec<Directory>,
    pub(crate) executor: Executor,
}

impl Predecessor {
    /// Waits until no other process of the bookie is registered. Returns the version of the registration that
    /// an ended process has left, if it has left one. Fails with [`Error::Copy`] if another process responds.
    pub(crate) async fn wait_until_ended(&self) -> Result<Option<Version>, Error> {
        // This is the other process's registration at the previous poll, with our connection to that process.
        let mut last_seen: Option<(Registration, Remote)> = None;
        loop {
            let found = self.catalog.versioned_registration(self.bookie).await?;
            let Some((version, found)) = found else { return Ok(None) };
            if Uuid::parse_str(&found.process).is_ok_and(|process| self.ended.contains(&process)) {
                return Ok(Some(version));
            }

            // We keep the connection, and warn only once, while the registered addresses stay the same.
            let remote = match &last_seen {
                Some((previous, remote)) if previous.addresses == found.addresses => remote.clone(),
                _ => {
                    tracing::warn!(
                        bookie = %self.bookie, addresses = found.addresses.join(", "),
                        "another process is registered with this bookie id, waiting for it to exit"
                    );
                    remote_of(&self.endpoint, self.bookie, found.addresses.clone())
                }
            };
            last_seen = Some((found, remote.clone()));

            // We hold the locks of our directories. So a process that still responds must be using other ones.
            if remote.connection().await.is_ok() {
                let directories = self.directories.clone();
                self.executor.run(move || preparation::mark_copies(&directories)).await;
                return Err(Error::Copy { dir: self.directories[0].path.clone() });
            }
            sleep(INTERVAL).await;
        }
    }
}
