//! The options of a log, as JSON and as text.

use std::fmt;

use inkfast::LogOptions;
use inkfast::ledger::LedgerMetadata;
use serde::Serialize;

/// The printed options. The field names are part of the JSON output.
#[derive(Serialize)]
pub(crate) struct OptionsView {
    ensemble: usize,
    write_quorum: usize,
    ack_quorum: usize,
    strict_racks: bool,
    survive_rack_loss: bool,
    /// Whether the last segment was created with `survive_rack_loss`.
    last_segment_survives_rack_loss: bool,
    group: Option<String>,
    segment_bytes: u64,
    segment_age_ms: u128,
}

impl OptionsView {
    pub(crate) fn new(options: &LogOptions, last_segment: Option<&LedgerMetadata>) -> Self {
        Self {
            ensemble: options.replication.ensemble(),
            write_quorum: options.replication.write_quorum(),
            ack_quorum: options.replication.ack_quorum(),
            strict_racks: options.strict_racks,
            survive_rack_loss: options.survive_rack_loss,
            last_segment_survives_rack_loss: last_segment
                .is_some_and(|segment| segment.placement().survive_rack_loss),
            group: options.group.map(|group| group.to_string()),
            segment_bytes: options.segment_bytes,
            segment_age_ms: options.segment_age.as_millis(),
        }
    }
}

impl fmt::Display for OptionsView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "ensemble       {}", self.ensemble)?;
        writeln!(f, "write quorum   {}", self.write_quorum)?;
        writeln!(f, "ack quorum     {}", self.ack_quorum)?;
        writeln!(f, "strict racks   {}", if self.strict_racks { "yes" } else { "no" })?;
        let rack_loss = match (self.survive_rack_loss, self.last_segment_survives_rack_loss) {
            (true, true) => "survived",
            (true, false) => {
                "required from the next takeover on; the last segment does not have the rule"
            }
            (false, _) => "best effort",
        };
        writeln!(f, "rack loss      {rack_loss}")?;
        writeln!(f, "group          {}", self.group.as_deref().unwrap_or("-"))?;
        writeln!(f, "segment bytes  {}", self.segment_bytes)?;
        write!(f, "segment age    {} ms", self.segment_age_ms)
    }
}
