//! Leader discovery: a log's writer announces itself, and other clients watch the announcement.
//!
//! The announcement is written with the takeover, under a lease. When the lease expires, the writer has
//! probably crashed. Safety does not depend on this: if the writer is alive, the next takeover fences it.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::{TryFutureExt, stream};
use inkfast_catalog::METASTORE_BACKOFF;
use inkfast_catalog::leaders::{Announcement, LogLeader};
use inkfast_catalog::subscription::Subscription;
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::check_name;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Duration, sleep};

use super::Log;
use crate::write::WriterDriver;
use crate::{Error, Items};

/// The writer of a log, as other clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The writer's epoch, or `None` if the log does not exist.
    pub epoch: Option<u64>,
    /// The writer's [announcement](super::TakeOver::announce), or `None` if the writer made none, has
    /// terminated, or has let its lease expire.
    pub announcement: Option<Bytes>,
}

/// Returns the writer of a log, and then each change.
pub(super) fn follow(log: Log) -> Items<Leader> {
    let leaders = log.client.catalog().subscribe_to_leader(&log.name);
    Items::new(stream::unfold(Some((log, leaders, None)), async |following| {
        let (log, mut leaders, known) = following?;
        let changed = log.client.runtime().run(changed(&log, &mut leaders, known)).await;
        let following = changed.as_ref().ok().map(|leader| (log, leaders, Some(leader.clone())));
        Some((changed, following))
    }))
}

/// Waits until the writer differs from the known one.
async fn changed(
    log: &Log,
    leaders: &mut Subscription<LogLeader>,
    known: Option<Leader>,
) -> Result<Leader, Error> {
    check_name(&log.name).map_err(Error::Invalid)?;
    loop {
        let next = log.client.while_permitted(&log.name, leaders.next().err_into());
        let (epoch, announcement) = next.await?.unzip();
        let leader =
            Leader { epoch: epoch.map(LedgerId::get), announcement: announcement.flatten() };
        if known.as_ref() != Some(&leader) {
            return Ok(leader);
        }
    }
}

/// Renews a writer's announcement until the writer fails, is closed or is dropped.
pub(super) async fn keep_announced(
    log: Log,
    epoch: LedgerId,
    announcement: Announcement,
    driver: Weak<Mutex<WriterDriver>>,
    dropped: oneshot::Receiver<()>,
) {
    let catalog = log.client.catalog();
    let ended = async {
        tokio::select! {
            _ = dropped => {}
            () = failed(driver) => {}
        }
    };
    tokio::pin!(ended);
    let mut lease = None;
    let mut backoff = METASTORE_BACKOFF;
    loop {
        let kept = match lease {
            Some(lease) => catalog.renew_announcement(lease).await.map(|()| Some(lease)),
            // The lease from the takeover expires soon.
            None => catalog.announce(&log.name, epoch, &announcement).await,
        };
        let delay = match kept {
            Ok(None) => return,
            Ok(kept) => {
                lease = kept;
                backoff.reset();
                announcement.lease * 3 / 10
            }
            Err(error) if error.is_lease_ended() => {
                lease = None;
                Duration::ZERO
            }
            Err(error) => {
                tracing::debug!(log = %log.name, %error, "failed to renew announcement, retrying");
                backoff.next_delay().min(announcement.lease * 3 / 10)
            }
        };
        tokio::select! {
            () = &mut ended => break,
            () = sleep(delay) => {}
        }
    }
    if let Some(lease) = lease
        && let Err(error) = catalog.end_announcement(lease).await
    {
        tracing::debug!(log = %log.name, %error, "failed to withdraw announcement, leaving it to expire");
    }
}

/// Waits until a writer has failed.
pub(super) async fn failed(driver: Weak<Mutex<WriterDriver>>) {
    let Some(notify) = driver.upgrade().map(|driver| driver.lock().failed()) else { return };
    loop {
        let failed = notify.notified();
        let has_failed = |driver: Arc<Mutex<WriterDriver>>| driver.lock().failure().is_some();
        if driver.upgrade().is_none_or(has_failed) {
            return;
        }
        failed.await;
    }
}
