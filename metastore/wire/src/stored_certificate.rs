//! Lists the certificates in a directory, for operators.

use std::{fs, path::Path, time::Duration};

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::x509::X509Name;

use crate::{
    IdentityError, Role,
    credentials::read_certificates,
    validity::{parse, unix_seconds},
};

/// A certificate in a cluster's certificate directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredCertificate {
    /// The file name.
    pub file: String,
    /// The role in the file name, or `None` for a CA in `ca.pem`.
    pub role: Option<Role>,
    /// The process name in the file name, if there is one.
    pub name: Option<String>,
    /// The name that the certificate was issued for, such as `b1.bookie.prod.inkfast`.
    pub subject: String,
    /// The common name of the issuing CA.
    pub issuer: String,
    /// Which CA in `ca.pem` signed the certificate.
    pub signer: Signer,
    /// When the certificate expires, as Unix time in milliseconds.
    pub ends_at_ms: u64,
}

/// Identifies a CA in `ca.pem`. The CAs may all have the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signer {
    /// The first CA, which signs new certificates.
    Current,
    /// Another CA, which is being rotated out.
    Previous,
    /// None of the CAs: processes with this `ca.pem` reject the certificate.
    Unknown,
}

impl StoredCertificate {
    /// Lists the CAs in `DIR/ca.pem`, followed by the process certificates, sorted by file name.
    pub fn list(dir: &Path) -> Result<Vec<Self>, IdentityError> {
        let path = dir.join("ca.pem");
        let authorities = read_certificates(&path)?;
        let anchors: Result<Vec<_>, _> =
            authorities.iter().map(webpki::anchor_from_trusted_cert).collect();
        let anchors = anchors.map_err(|error| IdentityError::bad(&path, error))?;
        let mut list = Vec::new();
        for (index, authority) in authorities.iter().enumerate() {
            let signer = if index == 0 { Signer::Current } else { Signer::Previous };
            list.push(Self::decode(&path, authority)?.signed_by(signer));
        }
        let files = fs::read_dir(dir).into_iter().flatten().flatten();
        let mut files: Vec<_> = files.filter_map(|it| it.file_name().into_string().ok()).collect();
        files.sort();
        for file in files {
            let Some((role, name)) = file.strip_suffix(".pem").and_then(identity_of) else {
                continue;
            };
            let path = dir.join(&file);
            let chain = read_certificates(&path)?;
            let found = Self::decode(&path, &chain[0])?.signed_by(signer(&chain, &anchors));
            list.push(Self { role: Some(role), name, ..found });
        }
        Ok(list)
    }

    fn signed_by(self, signer: Signer) -> Self {
        Self { signer, ..self }
    }

    fn decode(path: &Path, certificate: &CertificateDer<'_>) -> Result<Self, IdentityError> {
        let bad = |error: String| IdentityError::bad(path, error);
        let parsed = parse(certificate).map_err(bad)?;
        let decoded =
            EndEntityCert::try_from(certificate).map_err(|error| bad(error.to_string()))?;
        // The last DNS name of a process is the complete one. A CA has none.
        let dns_name = decoded.valid_dns_names().last();
        let subject = dns_name.map_or_else(|| common_name(parsed.subject()), str::to_owned);
        Ok(Self {
            file: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            role: None,
            name: None,
            subject,
            issuer: common_name(parsed.issuer()),
            signer: Signer::Unknown,
            ends_at_ms: unix_seconds(parsed.validity().not_after) * 1000,
        })
    }
}

/// Returns the role and the name in the name of an identity's file.
fn identity_of(stem: &str) -> Option<(Role, Option<String>)> {
    match stem.split_once('-') {
        Some((role, name)) => Some((role.parse().ok()?, Some(name.to_owned()))),
        None => Some((stem.parse().ok()?, None)),
    }
}

/// Finds the CA that signed a certificate chain, even if the chain has expired.
fn signer(chain: &[CertificateDer<'_>], authorities: &[TrustAnchor<'_>]) -> Signer {
    let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
    let begin = parse(&chain[0]).map_or(0, |parsed| unix_seconds(parsed.validity().not_before));
    let begin = UnixTime::since_unix_epoch(Duration::from_secs(begin));
    let usage = KeyUsage::client_auth();
    let has_signed = |authority: &TrustAnchor<'_>| {
        EndEntityCert::try_from(&chain[0]).is_ok_and(|certificate| {
            let authority = std::slice::from_ref(authority);
            let intermediate = &chain[1..];
            certificate
                .verify_for_usage(algorithms, authority, intermediate, begin, usage, None, None)
                .is_ok()
        })
    };
    match authorities.iter().position(has_signed) {
        Some(0) => Signer::Current,
        Some(_) => Signer::Previous,
        None => Signer::Unknown,
    }
}

/// Returns the last common name in a distinguished name, or an empty string if it has none.
fn common_name(name: &X509Name<'_>) -> String {
    let last = name.iter_common_name().last();
    last.map(|name| String::from_utf8_lossy(name.as_slice()).into_owned()).unwrap_or_default()
}
