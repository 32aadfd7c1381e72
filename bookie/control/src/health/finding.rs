//! What an evaluation reports.

use inkfast_wire::CertificateState;

use super::code::Code;
use crate::text::Sample;

/// Something that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What it is about.
    pub code: Code,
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
    pub(super) const fn unhealthy(code: Code, text: String) -> Self {
        Self { code, severity: Severity::Unhealthy, text, logs: Vec::new() }
    }

    pub(super) const fn warning(code: Code, text: String) -> Self {
        Self { code, severity: Severity::Warning, text, logs: Vec::new() }
    }

    pub(super) fn about(self, named: &Sample) -> Self {
        Self { logs: named.logs.clone(), ..self }
    }

    pub(super) fn of_certificate(daemon: &str, state: &CertificateState, now_ms: u64) -> Vec<Self> {
        let (expiry_code, severity) = if state.is_expired(now_ms) {
            (Code::CertificateExpired, Severity::Unhealthy)
        } else {
            (Code::CertificateExpiring, Severity::Certificate)
        };
        let finding = |code, warning| {
            let text = format!("the certificate of {daemon} {warning}");
            Self { code, severity, text, logs: Vec::new() }
        };

        let mut findings = Vec::new();
        if let Some(warning) = state.renewal_warning(now_ms) {
            findings.push(finding(expiry_code, warning));
        }
        if let Some(warning) = state.reload_warning() {
            findings.push(finding(Code::CertificateRejected, warning));
        }
        findings
    }
}
