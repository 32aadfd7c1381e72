//! Lists the certificates in a directory, for operators.

use std::{fs, path::Path, slice};

use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

use crate::{
    CertificateState, IdentityError, PeerName, Role,
    certificate_state::now_ms,
    chain::{Chain, of_intermediate},
    credentials::{VerifiedChain, file_name},
    pem_file::{PemFile, read, read_certificates},
    validity::{common_name, parse},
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
    /// When the certificate expires, or an intermediate certificate if that is earlier, as Unix time in
    /// milliseconds.
    pub ends_at_ms: u64,
    /// Why a process would not load the certificate, or that it is due for renewal. The text is a
    /// predicate, such as "expires on 2026-12-31: renew it".
    pub warning: Option<String>,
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
    ///
    /// Each certificate is verified as [`Identity::load`](crate::Identity::load) does. Its key is
    /// checked only if the key's file is present and readable.
    pub fn list(dir: &Path) -> Result<Vec<Self>, IdentityError> {
        let ca_path = dir.join("ca.pem");
        let authorities = read_certificates(&ca_path)?;
        let mut list = Vec::new();
        for (index, authority) in authorities.iter().enumerate() {
            // This only checks that TLS can use the certificate as a CA.
            webpki::anchor_from_trusted_cert(authority)
                .map_err(|error| IdentityError::bad(&ca_path, error))?;
            list.push(Self { signer: Signer::at(index), ..Self::decode(&ca_path, authority)? });
        }

        let files = fs::read_dir(dir).into_iter().flatten().flatten();
        let mut files: Vec<_> =
            files.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        files.sort();
        for file in files {
            // Only `<role>.pem` and `<role>-<name>.pem` are certificates of processes.
            let Some((role, name)) = file.strip_suffix(".pem").and_then(identity_of) else {
                continue;
            };
            let certificate_path = dir.join(&file);
            let description = Self::of_chain(&certificate_path, &authorities)?;
            // A reason why the process could not load the certificate replaces the warning about its expiry.
            let warning = match check_loadable(&ca_path, &certificate_path, role) {
                Ok(()) => description.warning,
                Err(error) => Some(predicate(error)),
            };
            list.push(Self { role: Some(role), name, warning, ..description });
        }
        Ok(list)
    }

    /// Describes the first certificate of a file, with the dates of its path to a CA if there is one.
    fn of_chain(file: &Path, authorities: &[CertificateDer<'_>]) -> Result<Self, IdentityError> {
        let certificates = &read_certificates(file)?;
        let description = Self::decode(file, &certificates[0])?;

        // The CAs may have the same name, so each is tried alone to find the one that has signed.
        let signer_and_path = authorities.iter().enumerate().find_map(|(index, authority)| {
            let chain = Chain { certificates, authorities: slice::from_ref(authority) };
            Some((Signer::at(index), chain.path_at_any_time()?))
        });
        let Some((signer, path_to_ca)) = signer_and_path else { return Ok(description) };

        let warning = path_to_ca.state.expiry_warning(now_ms());
        let warning =
            warning.map(|warning| of_intermediate(path_to_ca.limited_by.as_deref(), warning));
        Ok(Self { signer, ends_at_ms: path_to_ca.state.ends_at_ms, warning, ..description })
    }

    /// Describes one certificate without its chain. The caller fills in the role, the name and the signer.
    fn decode(path: &Path, certificate: &CertificateDer<'_>) -> Result<Self, IdentityError> {
        let parsed = parse(certificate).map_err(|error| IdentityError::bad(path, error))?;
        // The subject is the name of a process. A CA has none, and is shown by its DNS name or its common name.
        let peer_name = PeerName::of_certificate(certificate).ok().map(|name| name.to_string());
        // This fails for a root of X.509 version 1, which has no DNS names anyway.
        let decoded = EndEntityCert::try_from(certificate).ok();
        let dns_name =
            decoded.and_then(|decoded| decoded.valid_dns_names().last().map(str::to_owned));

        let state = CertificateState::of_certificate(&parsed);
        Ok(Self {
            file: file_name(path),
            role: None,
            name: None,
            subject: peer_name.or(dns_name).unwrap_or_else(|| common_name(parsed.subject())),
            issuer: common_name(parsed.issuer()),
            signer: Signer::Unknown,
            ends_at_ms: state.ends_at_ms,
            warning: state.expiry_warning(now_ms()),
        })
    }
}

impl Signer {
    /// Returns the CA at a position in `ca.pem`.
    const fn at(index: usize) -> Self {
        if index == 0 { Self::Current } else { Self::Previous }
    }
}

/// Loads a certificate as its process would, but without the key if that cannot be read.
fn check_loadable(
    ca_path: &Path,
    certificate_path: &Path,
    role: Role,
) -> Result<(), IdentityError> {
    let authority_bytes = read(ca_path)?;
    let certificate_bytes = read(certificate_path)?;
    let chain = VerifiedChain::new(
        PemFile { path: ca_path, bytes: &authority_bytes },
        PemFile { path: certificate_path, bytes: &certificate_bytes },
        Some(role),
    )?;

    let key_path = certificate_path.with_extension("key");
    if fs::File::open(&key_path).is_err() {
        return Ok(());
    }
    let key_bytes = read(&key_path)?;
    chain.with_key(PemFile { path: &key_path, bytes: &key_bytes })?;
    Ok(())
}

/// Turns an error of loading into a text that continues a sentence about the certificate.
fn predicate(error: IdentityError) -> String {
    let IdentityError::Bad { why, .. } = error else { return format!("is unusable: {error}") };
    why.strip_prefix("the certificate ")
        .map_or_else(|| format!("is unusable: {why}"), str::to_owned)
}

/// Returns the role and the name in the name of an identity's file.
fn identity_of(stem: &str) -> Option<(Role, Option<String>)> {
    match stem.split_once('-') {
        Some((role, name)) => Some((role.parse().ok()?, Some(name.to_owned()))),
        None => Some((stem.parse().ok()?, None)),
    }
}
