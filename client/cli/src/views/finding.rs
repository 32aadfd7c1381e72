//! A finding of the health check, as JSON.

use std::collections::BTreeSet;

use inkfast_control::health::{Finding, Severity};
use serde::Serialize;

/// A finding. The field names are part of the JSON output.
#[derive(Serialize)]
pub(crate) struct FindingView {
    /// What the finding is about. Unlike the text, a code stays the same in later releases.
    code: &'static str,
    /// `unhealthy` or `warning`.
    severity: &'static str,
    text: String,
    /// The logs that the text names.
    logs: BTreeSet<String>,
}

impl FindingView {
    pub(crate) fn new(finding: &Finding) -> Self {
        let severity = match finding.severity {
            Severity::Unhealthy => "unhealthy",
            Severity::Certificate | Severity::Warning => "warning",
        };
        Self {
            code: finding.code.name(),
            severity,
            text: finding.text.clone(),
            logs: finding.logs.iter().cloned().collect(),
        }
    }
}
