//! What a process reports about its certificate, and when that is a warning.

use std::time::{SystemTime, UNIX_EPOCH};

use x509_parser::certificate::X509Certificate;

use crate::validity::{date, unix_seconds};

/// The longest time before its expiry at which a certificate is due for renewal.
const RENEWAL_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;

/// The state of a process's certificate. Times are Unix time in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateState {
    /// When the certificate in use expires, or an intermediate certificate if that is earlier.
    pub ends_at_ms: u64,
    /// When renewal is due: the last third of a certificate's lifetime, at most 30 days. For a chain, it
    /// is the earliest such time. `None` in a stored registration of an early release; 30 days apply then.
    pub renew_at_ms: Option<u64>,
    /// Why the files on disk are not in use, if they have changed and were rejected.
    pub rejected: Option<String>,
}

impl CertificateState {
    /// Returns what needs attention, and what to do. Each text is a predicate that continues "the
    /// certificate of bookie b1".
    pub fn warnings(&self, now_ms: u64) -> Vec<String> {
        self.renewal_warning(now_ms).into_iter().chain(self.reload_warning()).collect()
    }

    /// Returns the warning about a certificate that has expired, or is due for renewal.
    pub fn renewal_warning(&self, now_ms: u64) -> Option<String> {
        // The warning ends in "renew it", which this text continues.
        let warning = self.expiry_warning(now_ms)?;
        Some(format!(
            "{warning} with `inkfast certs renew`, or renew its chain at your external CA"
        ))
    }

    /// Returns the warning about a new certificate that was rejected.
    pub fn reload_warning(&self) -> Option<String> {
        let why = self.rejected.as_ref()?;
        Some(format!(
            "was not reloaded, and the previous one stays in use: {why}; check the files with \
             `inkfast certs show`"
        ))
    }

    /// Returns whether the certificate in use has expired, so that new connections fail.
    pub const fn is_expired(&self, now_ms: u64) -> bool {
        now_ms > self.ends_at_ms
    }

    /// Returns the state of one certificate, regardless of its chain.
    pub(crate) fn of_certificate(certificate: &X509Certificate<'_>) -> Self {
        let validity = certificate.validity();
        let start_ms = unix_seconds(validity.not_before) * 1000;
        let ends_at_ms = unix_seconds(validity.not_after) * 1000;
        let renewal_ms = (ends_at_ms.saturating_sub(start_ms) / 3).min(RENEWAL_MS_MAX);
        Self { ends_at_ms, renew_at_ms: Some(ends_at_ms - renewal_ms), rejected: None }
    }

    /// Returns a predicate such as "expires on 2026-12-31: renew it", once renewal is due.
    pub(crate) fn expiry_warning(&self, now_ms: u64) -> Option<String> {
        let date = date(self.ends_at_ms / 1000);
        if self.is_expired(now_ms) {
            return Some(format!("expired on {date}: renew it"));
        }
        let due_ms =
            self.renew_at_ms.unwrap_or_else(|| self.ends_at_ms.saturating_sub(RENEWAL_MS_MAX));
        (now_ms >= due_ms).then(|| format!("expires on {date}: renew it"))
    }
}

/// Returns a warning if a certificate has expired, or expires within 30 days. `ends_at_ms` is its
/// expiry as Unix time in milliseconds. The text is a predicate, such as "expires on 2026-12-31:
/// renew it".
///
/// [`CertificateState::warnings`] also takes the lifetime of short-lived certificates into account.
pub fn certificate_warning(ends_at_ms: u64) -> Option<String> {
    CertificateState { ends_at_ms, renew_at_ms: None, rejected: None }.expiry_warning(now_ms())
}

/// Returns the time by which TLS judges certificates, as Unix time in milliseconds.
pub(crate) fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}
