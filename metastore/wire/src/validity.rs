//! The dates and names of certificates, and readable explanations of TLS errors.

use std::time::Duration;

use x509_parser::{
    certificate::X509Certificate, parse_x509_certificate, time::ASN1Time, x509::X509Name,
};

/// The last second that has a date.
const LAST_SECOND: u64 = 253_402_300_799;

/// Parses a certificate, without verifying it.
pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    let parsed = parse_x509_certificate(der).map(|(_, certificate)| certificate);
    parsed.map_err(|error| format!("invalid certificate: {error}"))
}

/// Returns a certificate's time as Unix time in seconds, or 0 if it is before 1970.
pub(crate) fn unix_seconds(time: ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or(0)
}

/// Returns the last common name in a distinguished name, or an empty string if it has none.
pub(crate) fn common_name(name: &X509Name<'_>) -> String {
    let last = name.iter_common_name().last();
    last.map(|name| String::from_utf8_lossy(name.as_slice()).into_owned()).unwrap_or_default()
}

/// Explains a TLS error that is about time: a certificate has expired, or is not valid yet. The text
/// continues a sentence about the certificate. Returns none for other errors.
///
/// Takes the error's text, because QUIC keeps nothing else. The text has the times in Unix seconds.
pub(crate) fn explain(tls_error: &str) -> Option<String> {
    let date_following = |words: &str| {
        let (_, rest) = tls_error.split_once(words)?;
        let digits = rest.split(|c: char| !c.is_ascii_digit()).next()?;
        let seconds = digits.parse().ok()?;
        Some(date(seconds))
    };

    if let Some(end) = date_following("certificate is not valid after ") {
        return Some(format!("expired on {end}: renew it"));
    }
    let start = date_following("certificate is not valid before ")?;
    let now = date_following("verification time ")?;
    Some(not_valid_yet(&start, &now))
}

/// Continues a sentence about a certificate whose first date is in the future.
pub(crate) fn not_valid_yet(start: &str, now: &str) -> String {
    format!("is not valid before {start}, and this machine's clock shows {now}: check the clock")
}

/// Returns whether an error message of this crate says that a certificate is not valid yet.
pub fn says_not_valid_yet(message: &str) -> bool {
    message.contains(" is not valid before ")
}

/// Returns whether an error message of this crate says that a certificate has expired.
pub fn says_expired(message: &str) -> bool {
    message.contains(" expired on ")
}

/// Explains a TLS error about the certificate of a peer, which is not accepted here. The text continues a
/// sentence about the certificate.
pub(crate) fn explain_peer(tls_error: &str) -> String {
    // Two authorities may have the same name. Then only the signature is wrong.
    if ["UnknownIssuer", "BadSignature"].iter().any(|error| tls_error.contains(error)) {
        return "was not issued by a CA in our ca.pem".to_owned();
    }

    // In an error such as the following, A is the name that we expect, and B the peer's:
    // "certificate not valid for name "A"; certificate is only valid for DnsName("B") or DnsName("C")"
    if let Some((_, names)) = tls_error.split_once("certificate not valid for name ") {
        // Every second piece between the quotes is a name.
        let mut quoted_names = names.split('"').skip(1).step_by(2);
        if let (Some(expected), Some(actual)) = (quoted_names.next(), quoted_names.next()) {
            return format!(
                "is for {actual}, not {expected}: check the address and the cluster's name"
            );
        }
    }
    explain(tls_error).unwrap_or_else(|| format!("was rejected: {tls_error}"))
}

/// Formats a Unix time in seconds as a date, such as `2026-12-31`.
pub(crate) fn date(seconds: u64) -> String {
    let since = Duration::from_secs(seconds.min(LAST_SECOND));
    (rcgen::date_time_ymd(1970, 1, 1) + since).date().to_string()
}

#[cfg(test)]
mod tests {
    use rustls::{CertificateError, pki_types::UnixTime};

    use super::*;

    #[test]
    fn times_of_tls_errors_become_dates() {
        let time = |secs| UnixTime::since_unix_epoch(Duration::from_secs(secs));
        let explain = |error| explain(&rustls::Error::InvalidCertificate(error).to_string());
        let not_after = time(1_798_761_599);
        let expired = CertificateError::ExpiredContext { time: time(1_800_000_000), not_after };
        assert_eq!(explain(expired).as_deref(), Some("expired on 2026-12-31: renew it"));
        let not_before = time(1_798_761_599);
        let early = explain(CertificateError::NotValidYetContext { time: time(100), not_before });
        let expected = "is not valid before 2026-12-31, and this machine's clock shows 1970-01-01: check \
                        the clock";
        assert_eq!(early.as_deref(), Some(expected));
        assert!(says_not_valid_yet(&format!("the certificate {expected}")));
        assert_eq!(explain(CertificateError::UnknownIssuer), None);
    }

    #[test]
    fn refused_certificates_are_explained_by_authority_and_name() {
        let explain = |error| explain_peer(&rustls::Error::InvalidCertificate(error).to_string());
        for error in [CertificateError::UnknownIssuer, CertificateError::BadSignature] {
            assert!(explain(error).starts_with("was not issued by a CA"));
        }
        let wrong_name = CertificateError::NotValidForNameContext {
            expected: "bookie.dev.inkfast".try_into().unwrap(),
            presented: vec![
                "DnsName(\"bookie.prod.inkfast\")".to_owned(),
                "DnsName(\"b\")".to_owned(),
            ],
        };
        let explained = explain(wrong_name);
        assert!(
            explained.starts_with("is for bookie.prod.inkfast, not bookie.dev.inkfast"),
            "{explained}"
        );
        assert_eq!(
            explain(CertificateError::BadEncoding),
            "was rejected: invalid peer certificate: BadEncoding"
        );
    }
}
