//! Certificate expiry, and readable explanations of TLS errors.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{Cert, EndEntityCert, KeyUsage};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate, time::ASN1Time};

/// How long before its expiry a certificate should be renewed.
const RENEWAL: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The last second that has a date.
const LAST_SECOND: u64 = 253_402_300_799;

/// Returns a warning if a certificate has expired, or expires within 30 days. `ends_at_ms` is its
/// expiry as Unix time in milliseconds. The text is a predicate, such as "expires on 2026-12-31:
/// renew it".
pub fn certificate_warning(ends_at_ms: u64) -> Option<String> {
    warning_at(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(), ends_at_ms)
}

fn warning_at(now: Duration, ends_at_ms: u64) -> Option<String> {
    let end = Duration::from_millis(ends_at_ms);
    let date = date(end.as_secs());
    match end.checked_sub(now) {
        None => Some(format!("expired on {date}: renew it")),
        Some(left) if left < RENEWAL => Some(format!("expires on {date}: renew it")),
        Some(_) => None,
    }
}

/// Returns when a chain that is valid `now` expires, as Unix time in milliseconds: the earliest expiry
/// on its path to a CA. TLS ignores the dates of the CA and of unused certificates, and so does this.
pub(crate) fn end_ms(
    chain: &[CertificateDer<'_>],
    authorities: &[TrustAnchor<'_>],
    now: UnixTime,
) -> Result<u64, String> {
    let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
    let usage = KeyUsage::client_auth();
    let own = EndEntityCert::try_from(&chain[0]).map_err(|error| error.to_string())?;
    let path = own
        .verify_for_usage(algorithms, authorities, &chain[1..], now, usage, None, None)
        .map_err(|error| error.to_string())?;
    let mut end = LAST_SECOND;
    for certificate in path.intermediate_certificates().map(Cert::der).chain([own.der()]) {
        end = end.min(unix_seconds(parse(&certificate)?.validity().not_after));
    }
    Ok(end * 1000)
}

/// Parses a certificate, without verifying it.
pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    let parsed = parse_x509_certificate(der).map(|(_, certificate)| certificate);
    parsed.map_err(|error| format!("invalid certificate: {error}"))
}

/// Returns a certificate's time as Unix time in seconds, or 0 if it is before 1970.
pub(crate) fn unix_seconds(time: ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or(0)
}

/// Explains a TLS error that is about time: a certificate has expired, or is not valid yet. The text
/// continues a sentence about the certificate. Returns none for other errors.
///
/// Takes the error's text, because QUIC keeps nothing else. The text has the times in Unix seconds.
pub(crate) fn explain(tls_error: &str) -> Option<String> {
    let time_after = |words: &str| {
        let (_, rest) = tls_error.split_once(words)?;
        rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok().map(date)
    };
    if let Some(end) = time_after("certificate is not valid after ") {
        return Some(format!("expired on {end}: renew it"));
    }
    let start = time_after("certificate is not valid before ")?;
    let now = time_after("verification time ")?;
    Some(format!(
        "is not valid before {start}, and this machine's clock shows {now}: check the clock"
    ))
}

/// Explains a TLS error about the certificate of a peer, which is not accepted here. The text continues a
/// sentence about the certificate.
pub(crate) fn explain_peer(tls_error: &str) -> String {
    // Two authorities may have the same name. Then only the signature is wrong.
    if ["UnknownIssuer", "BadSignature"].iter().any(|error| tls_error.contains(error)) {
        return "was not issued by a CA in our ca.pem".to_owned();
    }
    // "certificate not valid for name "A"; certificate is only valid for DnsName("B") or DnsName("C")"
    if let Some((_, names)) = tls_error.split_once("certificate not valid for name ") {
        let mut names = names.split('"').skip(1).step_by(2);
        if let (Some(expected), Some(found)) = (names.next(), names.next()) {
            return format!(
                "is for {found}, not {expected}: check the address and the cluster's name"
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
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
    use rustls::CertificateError;

    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    #[test]
    fn a_certificate_is_to_be_renewed_30_days_before_its_end() {
        let warning = |days_before: u32| {
            // 2026-12-31T23:59:59
            let end = Duration::from_secs(1_798_761_599);
            warning_at(end - DAY * days_before, end.as_secs() * 1000)
        };
        assert_eq!(warning(31), None);
        let soon = "expires on 2026-12-31: renew it";
        assert_eq!(warning(29).as_deref(), Some(soon));
        let ended = warning_at(Duration::from_secs(1_798_761_600), 1_798_761_599_000).unwrap();
        assert!(ended.starts_with("expired on 2026-12-31"), "{ended}");
        assert_eq!(warning_at(DAY, u64::MAX), None);
    }

    #[test]
    fn a_chain_expires_with_the_first_certificate_on_its_path() {
        let issue = |year, is_ca, issuer: Option<&Issuer<'_, KeyPair>>| {
            let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
            params.distinguished_name.push(rcgen::DnType::CommonName, format!("until {year}"));
            (params.not_after, params.is_ca) = (date_time_ymd(year, 1, 1), is_ca);
            let signed = match issuer {
                Some(issuer) => params.signed_by(&key, issuer),
                None => params.self_signed(&key),
            };
            (signed.unwrap().der().clone(), Issuer::new(params, key))
        };
        let ca = || IsCa::Ca(BasicConstraints::Unconstrained);
        let (root, root_issuer) = issue(2030, ca(), None);
        let (unused, _) = issue(2020, ca(), Some(&root_issuer));
        let (intermediate, issuer) = issue(2050, ca(), Some(&root_issuer));
        let roots = [webpki::anchor_from_trusted_cert(&root).unwrap()];
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_798_761_599));
        for (year, expected) in [(2040, "2040-01-01"), (2060, "2050-01-01")] {
            let (own, _) = issue(year, IsCa::NoCa, Some(&issuer));
            let chain = [own, unused.clone(), intermediate.clone(), root.clone()];
            assert_eq!(date(end_ms(&chain, &roots, now).unwrap() / 1000), expected);
        }
    }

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
