//! What an evaluation reports.

use inkfast_wire::CertificateState;

use crate::text::Sample;

/// Something that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// How urgent it is.
    pub severity: Severity,
    /// What is wrong with which daemon or log, and what to do.
    pub text: String,
    /// The logs that the text names.
    pub logs: Vec<String>,
}

/// How urgent a finding is. The most severe is the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The cluster has lost redundancy or availability.
    Unhealthy,
    /// A warning about a certificate. Released scripts detect these by the exit status of `inkfast status`.
    Certificate,
    /// Nothing is affected yet.
    Warning,
}

impl Finding {
    pub(super) const fn unhealthy(text: String) -> Self {
        Self { severity: Severity::Unhealthy, text, logs: Vec::new() }
    }

    pub(super) const fn warning(text: String) -> Self {
        Self { severity: Severity::Warning, text, logs: Vec::new() }
    }

    pub(super) fn about(self, named: &Sample) -> Self {
        Self { logs: named.logs.clone(), ..self }
    }

    pub(super) fn of_certificate(daemon: &str, state: &CertificateState, now_ms: u64) -> Vec<Self> {
        let is_expired = state.is_expired(now_ms);
        let severity = if is_expired { Severity::Unhealthy } else { Severity::Certificate };
        let texts = state.warnings(now_ms).into_iter();
        let texts = texts.map(|what| format!("the certificate of {daemon} {what}"));
        texts.map(|text| Self { severity, text, logs: Vec::new() }).collect()
    }
}
