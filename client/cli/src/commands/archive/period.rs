//! The options that choose archived records by their times.

use std::ops::Range;
use std::time::SystemTime;

use futures::future::OptionFuture;
use inkfast::internal::{Branch, LogIdentity};
use inkfast_archive::Archive;
use inkfast_archive::internal::Lineage;

use super::with_advice;
use crate::error::CommandError;
use crate::input::parse_time;
use crate::output::note;

#[derive(clap::Args)]
pub(super) struct PeriodArgs {
    /// Begins with the first record at or after this time: '2026-12-30 21:55' in UTC, a time of RFC 3339, or an age such
    /// as 2h
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<SystemTime>,
    /// Ends before the first record at or after this time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub(super) until: Option<SystemTime>,
}

impl PeriodArgs {
    pub(super) fn is_given(&self) -> bool {
        self.since.or(self.until).is_some()
    }

    /// Returns the positions at the two times. The lineage must have been listed in full.
    pub(super) async fn positions(
        &self,
        archive: &Archive,
        lineage: &Lineage,
        log: (&LogIdentity, Option<Branch>),
    ) -> Result<(Option<u64>, Option<u64>), CommandError> {
        if !self.is_given() {
            return Ok((None, None));
        }
        if self.since.zip(self.until).is_some_and(|(since, until)| since > until) {
            return Err(CommandError::Usage("--since is later than --until: swap them".to_owned()));
        }
        let find = async |time: Option<SystemTime>| {
            let found =
                OptionFuture::from(time.map(|time| lineage.position_at(archive, log, time)));
            found.await.transpose().map_err(with_advice)
        };
        let (since, until) = (find(self.since).await?, find(self.until).await?);
        let index = lineage.index(log.0, log.1);
        let hole_before = |position| index.holes().into_iter().find(|it| Some(it.end) == position);
        if let Some(Range { start, end }) = hole_before(since) {
            note(format_args!(
                "warning: the archive lacks the positions from {start} and before {end}, which may be of this period"
            ));
        }
        // If `until` follows a gap of the log, end before the gap, which has no records. If it follows a hole of
        // the archive, keep the hole in the range, because records of the period may be missing there.
        let end = |at| index.end_before(at).filter(|_| hole_before(until).is_none()).unwrap_or(at);
        Ok((since, until.map(|at| end(at).max(since.unwrap_or(0)))))
    }
}
