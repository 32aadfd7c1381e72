//! Verifies a process's own certificate chain as its peers will.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use webpki::{Cert, EndEntityCert, KeyUsage};

use crate::crypto::crypto_provider;
use crate::{
    CertificateState, PeerName, Role,
    algorithms::explain_unsupported_chain,
    names::role_name,
    validity::{common_name, date, not_valid_yet, parse, unix_seconds},
};

/// A certificate with its intermediate certificates, and the CAs to verify it with.
#[derive(Clone, Copy)]
pub(crate) struct Chain<'a> {
    /// Not empty. The process's own certificate is the first.
    pub(crate) certificates: &'a [CertificateDer<'a>],
    pub(crate) authorities: &'a [CertificateDer<'a>],
}

/// The path from a certificate to a CA. TLS ignores the dates of the CA and of unused certificates,
/// and so does this.
pub(crate) struct CertificationPath {
    /// The earliest expiry and the earliest renewal on the path.
    pub(crate) state: CertificateState,
    /// The latest start on the path, as Unix time in milliseconds.
    pub(crate) starts_at_ms: u64,
    /// The name of the intermediate CA that expires first, unless the certificate itself does.
    pub(crate) limited_by: Option<String>,
}

impl Chain<'_> {
    /// Checks all that a peer checks: the name, the signatures, the dates and the key usages.
    ///
    /// The error is a sentence that begins with "the certificate". It calls the CAs `authority_file`.
    ///
    /// If `role` is given, the certificate must be for it. Returns the name in the certificate, and its path to a CA.
    pub(crate) fn verify(
        self,
        role: Option<Role>,
        authority_file: &str,
    ) -> Result<(PeerName, CertificationPath), String> {
        let name = PeerName::of_certificate(&self.certificates[0])?;
        if let Some(role) = role
            && role != name.role
        {
            return Err(format!("the certificate is for the role {}, not {role}", name.role));
        }

        let now = UnixTime::now();
        let path_for = |usage, usage_name| {
            self.path(usage, now).map_err(|error| {
                format!("the certificate {}", self.explain(&error, usage_name, authority_file))
            })
        };
        // Servers connect to each other, so every role is a TLS client.
        let client_path = path_for(KeyUsage::client_auth(), "clientAuth")?;
        if matches!(name.role, Role::Client | Role::Admin) {
            return Ok((name, client_path));
        }

        // Bookies and members accept connections too.
        let server_path = path_for(KeyUsage::server_auth(), "serverAuth")?;
        let server_name = role_name(&name.cluster, name.role);
        if !self.has_name(&server_name) {
            return Err(format!(
                "the certificate lacks the DNS name {server_name}, which clients verify: issue it \
                 with both {server_name} and {name}"
            ));
        }

        // The two usages may have different paths. A server needs both, so the earlier expiry counts.
        let server_expires_first = server_path.state.ends_at_ms < client_path.state.ends_at_ms;
        Ok((name, if server_expires_first { server_path } else { client_path }))
    }

    /// Finds the path to a CA, also of a chain that has expired, is not valid yet, or lacks a usage.
    pub(crate) fn path_at_any_time(self) -> Option<CertificationPath> {
        // If the certificates of a path are ever valid together, they are valid at the latest of their start times. So
        // it is enough to try the start time of each certificate.
        let start_times = self.certificates.iter().filter_map(|certificate| {
            let start = unix_seconds(parse(certificate).ok()?.validity().not_before);
            Some(UnixTime::since_unix_epoch(Duration::from_secs(start)))
        });
        [UnixTime::now()].into_iter().chain(start_times).find_map(|time| {
            let path = self.path(KeyUsage::client_auth(), time);
            path.or_else(|_| self.path(KeyUsage::server_auth(), time)).ok()
        })
    }

    /// Verifies the chain for one key usage at one time, and returns the dates of its path to a CA.
    fn path(self, usage: KeyUsage, time: UnixTime) -> Result<CertificationPath, webpki::Error> {
        let provider = crypto_provider();
        let algorithms = provider.signature_verification_algorithms.all;
        let trusted_cas = self.authorities.iter().map(webpki::anchor_from_trusted_cert);
        let trusted_cas: Vec<TrustAnchor<'_>> = trusted_cas.collect::<Result<_, _>>()?;
        let own_certificate = EndEntityCert::try_from(&self.certificates[0])?;
        let intermediates = &self.certificates[1..];
        // The two `None`s mean no revocation lists, and no additional check of the path.
        let path = own_certificate.verify_for_usage(
            algorithms,
            &trusted_cas,
            intermediates,
            time,
            usage,
            None,
            None,
        )?;

        // The chain expires as soon as any of its certificates does, which may be an intermediate one.
        let parsed = parse(&self.certificates[0]).map_err(|_| webpki::Error::BadDer)?;
        let mut state = CertificateState::of_certificate(&parsed);
        let mut starts_at = unix_seconds(parsed.validity().not_before);
        let mut limited_by = None;
        for intermediate in path.intermediate_certificates().map(Cert::der) {
            let parsed = parse(&intermediate).map_err(|_| webpki::Error::BadDer)?;
            starts_at = starts_at.max(unix_seconds(parsed.validity().not_before));
            let intermediate_state = CertificateState::of_certificate(&parsed);
            // `of_certificate` always sets this field, so `min` picks the earlier of two times.
            state.renew_at_ms = state.renew_at_ms.min(intermediate_state.renew_at_ms);
            if intermediate_state.ends_at_ms < state.ends_at_ms {
                state.ends_at_ms = intermediate_state.ends_at_ms;
                limited_by = Some(common_name(parsed.subject()));
            }
        }
        Ok(CertificationPath { state, starts_at_ms: starts_at * 1000, limited_by })
    }

    fn has_name(self, name: &str) -> bool {
        let Ok(name) = ServerName::try_from(name) else { return false };
        EndEntityCert::try_from(&self.certificates[0])
            .is_ok_and(|own| own.verify_is_valid_for_subject_name(&name).is_ok())
    }

    /// Explains why there is no path for a usage. The text continues a sentence about the certificate.
    fn explain(self, error: &webpki::Error, usage: &str, authority_file: &str) -> String {
        use webpki::Error;
        match error {
            Error::CertExpired { not_after, .. } => {
                let expired = format!("expired on {}: renew it", date(not_after.as_secs()));
                // The error does not say which certificate has expired. The path shows if it is an intermediate one.
                let path = self.path_at_any_time();
                of_intermediate(path.and_then(|path| path.limited_by).as_deref(), expired)
            }
            Error::CertNotValidYet { time, not_before } => {
                not_valid_yet(&date(not_before.as_secs()), &date(time.as_secs()))
            }
            Error::RequiredEkuNotFoundContext(_) | Error::EmptyEkuExtension => format!(
                "lacks the extended key usage {usage}: issue it with clientAuth and serverAuth, \
                 which any intermediate CA must permit too"
            ),
            Error::CaUsedAsEndEntity => {
                "is a CA certificate: issue it with the basic constraint CA:FALSE".to_owned()
            }
            _ => explain_unsupported_chain(self.certificates, self.authorities).unwrap_or_else(|| {
                match error {
                    // If another CA with the same name has issued the certificate, the error is a bad signature, not an
                    // unknown issuer.
                    Error::UnknownIssuer
                    | Error::InvalidSignatureForPublicKey
                    | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => format!(
                        "was not issued by a CA in {authority_file}: check that {authority_file} \
                         belongs to the CA that issued it, and append any intermediate certificates"
                    ),
                    _ => format!("fails X.509 path validation with {error}: issue a new one"),
                }
            }),
        }
    }
}

/// Turns a predicate about an intermediate CA, if one is named, into one about the certificate.
pub(crate) fn of_intermediate(intermediate: Option<&str>, predicate: String) -> String {
    match intermediate {
        Some(name) => format!("depends on the intermediate CA {name:?}, which {predicate}"),
        None => predicate,
    }
}
