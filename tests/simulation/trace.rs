//! The log of a simulation, with the time and the machine of each event.

use std::env;
use std::fmt;

use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::invariants::denials_are_intended::AuditLog;
use crate::world;

/// Watches the audit log. Also prints the log if `INKFAST_TRACE` has a filter, such as
/// `info,openraft=warn,client=debug`.
pub(crate) fn start() {
    let printed: Targets = env::var("INKFAST_TRACE").as_deref().unwrap_or("off").parse().unwrap();
    let denials = Targets::new().with_target(inkfast_wire::AUDIT, Level::WARN);
    let format = tracing_subscriber::fmt::layer().with_ansi(false).with_timer(SimulatedTime);
    tracing_subscriber::registry()
        .with(format.with_filter(printed))
        .with(AuditLog.with_filter(denials))
        .init();
}

struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        write!(writer, "{:>8.3} {:<12}", world::elapsed().as_secs_f64(), world::current_machine())
    }
}
