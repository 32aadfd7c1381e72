//! Leader discovery: a log's writer [announces](super::announcer) itself, and other clients watch the announcement.

use bytes::Bytes;
use futures::TryFutureExt;
use inkfast_catalog::leaders::LogLeader;
use inkfast_catalog::subscription::Subscription;
use inkfast_protocol::log::check_name;

use super::Log;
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
    Items::resuming((log, leaders, None), |(log, mut leaders, known), _| async move {
        let leader = log.client.runtime().run(changed(&log, &mut leaders, known)).await;
        let known = leader.as_ref().ok().cloned();
        let state = (log, leaders, known);
        (state, leader.map(Some))
    })
}

/// Waits until the writer differs from the known one. If `last_reported` is `None`, the first update is returned.
async fn changed(
    log: &Log,
    leaders: &mut Subscription<LogLeader>,
    last_reported: Option<Leader>,
) -> Result<Leader, Error> {
    check_name(&log.name).map_err(Error::Invalid)?;
    loop {
        let update = log.client.while_permitted(&log.name, leaders.next().err_into());
        let leader = match update.await? {
            Some((epoch, announcement)) => Leader { epoch: Some(epoch.get()), announcement },
            // The log does not exist.
            None => Leader { epoch: None, announcement: None },
        };
        if last_reported.as_ref() != Some(&leader) {
            return Ok(leader);
        }
    }
}
