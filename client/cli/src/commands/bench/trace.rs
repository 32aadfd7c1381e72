//! `inkfast bench append --trace`: the stages of an append, from the spans of the library and the counters of
//! the bookies.

use std::fmt;
use std::time::Instant;

use futures::future::join_all;
use inkfast::{Client, Error};
use parking_lot::Mutex;
use serde::Serialize;
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

use super::{Latencies, Quantiles};

/// The times from the call of `append` to the events of its span: the first when the entry is queued, then one
/// for each acknowledgement. It is global, as the subscriber is.
static STAGES: Mutex<Vec<Latencies>> = Mutex::new(Vec::new());

/// Returns the layer that measures the stages.
pub(crate) fn stage_layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    StageLayer.with_filter(Targets::new().with_target("inkfast::append", Level::TRACE))
}

struct StageLayer;

/// An append that is not confirmed.
struct TracedAppend {
    since: Instant,
    next_stage: usize,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for StageLayer {
    fn on_new_span(&self, _: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        if let Some(span) = context.span(id) {
            span.extensions_mut().insert(TracedAppend { since: Instant::now(), next_stage: 0 });
        }
    }

    /// Records the time that an append took to reach its next stage. The first append to get there adds the histogram.
    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let Some(span) = context.event_span(event) else { return };
        if let Some(append) = span.extensions_mut().get_mut::<TracedAppend>() {
            let mut stages = STAGES.lock();
            if stages.len() == append.next_stage {
                stages.push(Latencies::default());
            }
            stages[append.next_stage].record_since(append.since);
            append.next_stage += 1;
        }
    }
}

/// The adds of all bookies so far, and their time.
pub(super) struct BookieAdds {
    count: u64,
    micros: u64,
}

impl BookieAdds {
    /// Sums how many entries the registered bookies have added, and how long that took. Returns `None` unless all of
    /// them respond, because two sums over different bookies cannot be compared.
    pub(super) async fn ask(client: &Client) -> Result<Option<Self>, Error> {
        let bookies = client.catalog().registrations().await?;
        let loads = join_all(bookies.iter().map(|(bookie, _)| client.bookie_load(*bookie))).await;

        let mut sum = Self { count: 0, micros: 0 };
        for load in loads {
            let Ok(load) = load else { return Ok(None) };
            sum.count += load.adds;
            sum.micros += load.add_micros;
        }
        Ok(Some(sum))
    }

    fn mean_us_since(&self, before: &Self) -> Option<u64> {
        let micros = self.micros.checked_sub(before.micros)?;
        let count = self.count.checked_sub(before.count)?;
        micros.checked_div(count)
    }
}

/// The printed stages. The field names are part of the JSON output.
#[derive(Serialize)]
pub(super) struct Trace {
    queued_us: Option<Quantiles>,
    /// Until the first acknowledgement, the second, and so on. Those after the confirmation are not seen.
    acknowledged_us: Vec<Quantiles>,
    /// The mean time from the arrival at a bookie until the entry is on its disk, for the entries of all clients.
    in_bookie_us: Option<u64>,
}

impl Trace {
    /// Summarizes the recorded stages. `before` and `after` are the bookies' counters around the measurement, or `None`
    /// if a bookie did not respond.
    pub(super) fn new(before: Option<BookieAdds>, after: Option<BookieAdds>) -> Self {
        let stages = STAGES.lock();
        let mut stages = stages.iter().map(Latencies::quantiles);
        Self {
            // The first stage is the queueing, and each later one is an acknowledgement.
            queued_us: stages.next(),
            acknowledged_us: stages.collect(),
            in_bookie_us: before
                .zip(after)
                .and_then(|(before, after)| after.mean_us_since(&before)),
        }
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<28}{:>9}{:>9}", "time from the call to", "p50 us", "p99 us")?;
        if let Some(Quantiles { p50, p99, .. }) = &self.queued_us {
            write!(f, "\n{:<28}{p50:>9}{p99:>9}", "entry queued")?;
        }
        for (index, Quantiles { p50, p99, .. }) in self.acknowledged_us.iter().enumerate() {
            let name = format!("acknowledgement {}", index + 1);
            write!(f, "\n{name:<28}{p50:>9}{p99:>9}")?;
        }
        match self.in_bookie_us {
            Some(mean) => write!(f, "\nbookie latency, arrival to disk: {mean} us on average"),
            None => write!(f, "\nbookie latency: unknown, not all bookies responded"),
        }
    }
}
