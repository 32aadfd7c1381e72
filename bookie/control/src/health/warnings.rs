//! Warnings about logs and clocks.

use inkfast::{Client, Error};
use inkfast_catalog::Catalog;
use inkfast_catalog::logs::{ROLLED_SEGMENTS_MAX, WARNING_SEGMENTS};

/// How far the clocks of bookies may differ. They are read up to a second apart.
const SKEW_MS_MAX: u64 = 10_000;

/// Returns a warning for each log that approaches the limit of segments.
pub(super) async fn of_logs(catalog: &Catalog) -> Result<Vec<String>, Error> {
    let warning = |(log, segments): (String, usize)| {
        format!(
            "log {log} has {segments} segments; at {ROLLED_SEGMENTS_MAX} it stops rolling, and its last segment \
             grows without limit: trim the log, set a retention policy, or check `inkfast log cursors`"
        )
    };
    Ok(catalog.logs_with_segments(WARNING_SEGMENTS).await?.into_iter().map(warning).collect())
}

/// Returns a warning while retention is paused.
pub(super) async fn of_retention(catalog: &Catalog) -> Result<Option<String>, Error> {
    let warning = "retention is paused since the metastore was restored: review the policies with `inkfast log \
                   list`, then run `inkfast metastore resume-retention`";
    Ok(catalog.is_retention_paused().await?.then(|| warning.to_owned()))
}

/// Returns a warning if the clocks of the bookies disagree.
pub(super) async fn of_clocks(client: &Client) -> Result<Option<String>, Error> {
    let clocks = crate::clocks::read(client).await?;
    let times =
        || clocks.iter().filter_map(|(bookie, clock)| Some((clock.time_ms?, bookie, &clock.host)));
    let (Some(slow), Some(fast)) = (times().min(), times().max()) else { return Ok(None) };
    let ((slow_ms, slow, slow_host), (fast_ms, fast, fast_host)) = (slow, fast);
    Ok((fast_ms - slow_ms > SKEW_MS_MAX).then(|| {
        format!(
            "the clock of bookie {fast} at {fast_host} is {} s ahead of that of bookie {slow} at {slow_host}, so \
             records expire that much later: synchronize the clocks",
            (fast_ms - slow_ms) / 1000
        )
    }))
}
