//! The leader of a log: its writer announces itself, and all others can follow that.
//!
//! The announcement is written with the takeover, under a lease. When the lease ends, the writer is probably
//! dead. Nothing is decided by that: if it is alive after all, the next takeover fences it.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::stream;
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::check_name;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Duration, sleep};

use super::Log;
use crate::catalog::RETRY_PAUSE;
use crate::catalog::leaders::{Announcement, LogLeader};
use crate::catalog::subscription::Subscription;
use crate::write::{WriterDriver, lock};
use crate::{Error, Items};

/// The writer of a log, as the others see it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// Its epoch; none if there is no log.
    pub epoch: Option<u64>,
    /// What it has [announced](super::TakeOver::announce) about itself; none if it has ended, seems to be
    /// dead, or has announced nothing.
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
        let (epoch, announcement) = leaders.next().await?.unzip();
        let leader =
            Leader { epoch: epoch.map(LedgerId::get), announcement: announcement.flatten() };
        if known.as_ref() != Some(&leader) {
            return Ok(leader);
        }
    }
}

/// Keeps the announcement of a writer until the writer has failed or ended, or is dropped.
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
    loop {
        let kept = match lease {
            Some(lease) => catalog.renew_announcement(lease).await.map(|()| Some(lease)),
            // That of the takeover ends soon.
            None => catalog.announce(&log.name, epoch, &announcement).await,
        };
        let pause = match kept {
            Ok(None) => return,
            Ok(kept) => {
                lease = kept;
                announcement.lease * 3 / 10
            }
            Err(error) if error.is_lease_ended() => {
                lease = None;
                Duration::ZERO
            }
            Err(error) => {
                tracing::debug!(log = %log.name, %error, "announcement not renewed, retrying");
                RETRY_PAUSE.min(announcement.lease * 3 / 10)
            }
        };
        tokio::select! {
            () = &mut ended => break,
            () = sleep(pause) => {}
        }
    }
    if let Some(lease) = lease
        && let Err(error) = catalog.end_announcement(lease).await
    {
        tracing::debug!(log = %log.name, %error, "announcement not ended, it will expire");
    }
}

/// Waits until a writer has failed.
pub(super) async fn failed(driver: Weak<Mutex<WriterDriver>>) {
    let Some(notify) = driver.upgrade().map(|driver| lock(&driver).failed()) else { return };
    loop {
        let failed = notify.notified();
        let has_failed = |driver: Arc<Mutex<WriterDriver>>| lock(&driver).failure().is_some();
        if driver.upgrade().is_none_or(has_failed) {
            return;
        }
        failed.await;
    }
}
