//! Names the unsupported algorithm of a certificate that TLS has rejected. TLS alone decides what
//! is accepted.

use rustls::pki_types::CertificateDer;
use x509_parser::{certificate::X509Certificate, public_key::PublicKey};

use crate::validity::{common_name, parse};

/// The keys that a process can sign with.
pub(crate) const SUPPORTED_KEYS: &str =
    "Ed25519, ECDSA P-256 or P-384, or RSA of 2048 to 4096 bits";

const SUPPORTED_SIGNATURES: &str =
    "Ed25519, ECDSA with SHA-256 or SHA-384, or RSA with SHA-256, SHA-384 or SHA-512";

/// The largest RSA key of a process, and that of a CA, whose signatures are only verified.
const OWN_RSA_BITS_MAX: usize = 4096;
const CA_RSA_BITS_MAX: usize = 8192;

const RSA_BITS_MIN: usize = 2048;

/// Explains an unsupported key of a process. The text continues a sentence about its certificate.
pub(crate) fn explain_unsupported_key(certificate: &CertificateDer<'_>) -> Option<String> {
    let key = unsupported_key(&parse(certificate).ok()?, OWN_RSA_BITS_MAX)?;
    Some(format!("has an unsupported key ({key}): use {SUPPORTED_KEYS}"))
}

/// Explains an unsupported signature in a chain, or an unsupported key of a CA that signed in it.
/// The text continues a sentence about the first certificate.
///
/// `authorities` are the trusted CAs. Returns `None` if it finds no unsupported algorithm.
pub(crate) fn explain_unsupported_chain(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
) -> Option<String> {
    // The first certificate is that of the process, which issues no others.
    let issuers = chain.iter().skip(1).chain(authorities).filter_map(|der| parse(der).ok());
    let issuers: Vec<_> = issuers.collect();

    for der in chain {
        let Ok(certificate) = parse(der) else { continue };
        // The signature of a root is never verified.
        if certificate.issuer() == certificate.subject() {
            continue;
        }

        let ca_name = common_name(certificate.issuer());
        let mut possible_issuers =
            issuers.iter().filter(|issuer| issuer.subject() == certificate.issuer());
        if let Some(key) =
            possible_issuers.find_map(|issuer| unsupported_key(issuer, CA_RSA_BITS_MAX))
        {
            return Some(format!(
                "depends on the CA {ca_name:?}, which has an unsupported key ({key}): use {SUPPORTED_KEYS}"
            ));
        }
        if let Some(signature) = unsupported_signature(&certificate) {
            return Some(format!(
                "depends on an unsupported signature ({signature}) by the CA {ca_name:?}: sign with \
                 {SUPPORTED_SIGNATURES}"
            ));
        }
    }
    None
}

/// Names the algorithm of a certificate's key, unless it is supported.
fn unsupported_key(certificate: &X509Certificate<'_>, rsa_bits_max: usize) -> Option<String> {
    let key = certificate.public_key();
    if let Ok(PublicKey::RSA(rsa)) = key.parsed() {
        let bits = rsa.key_size();
        let is_supported = (RSA_BITS_MIN..=rsa_bits_max).contains(&bits);
        return (!is_supported).then(|| format!("RSA of {bits} bits"));
    }

    // The parameter of an elliptic-curve key is its curve. Other keys are identified by their algorithm.
    let curve = key.algorithm.parameters.as_ref().and_then(|parameter| parameter.as_oid().ok());
    let oid = curve.as_ref().unwrap_or(&key.algorithm.algorithm).to_id_string();
    match oid.as_str() {
        // Ed25519, P-256, P-384
        "1.3.101.112" | "1.2.840.10045.3.1.7" | "1.3.132.0.34" => None,
        oid => Some(algorithm_name(oid)),
    }
}

/// Names the algorithm of a certificate's signature, unless it is supported.
fn unsupported_signature(certificate: &X509Certificate<'_>) -> Option<String> {
    match certificate.signature_algorithm.algorithm.to_id_string().as_str() {
        // Ed25519; ECDSA with SHA-256 and SHA-384; RSA-PSS; RSA with SHA-256, SHA-384 and SHA-512
        "1.3.101.112"
        | "1.2.840.10045.4.3.2"
        | "1.2.840.10045.4.3.3"
        | "1.2.840.113549.1.1.10"
        | "1.2.840.113549.1.1.11"
        | "1.2.840.113549.1.1.12"
        | "1.2.840.113549.1.1.13" => None,
        oid => Some(algorithm_name(oid)),
    }
}

/// Returns a readable name for the object identifier (OID) of an unsupported algorithm, for error messages.
fn algorithm_name(oid: &str) -> String {
    let name = match oid {
        "1.3.132.0.35" => "ECDSA P-521",
        "1.3.132.0.10" => "ECDSA secp256k1",
        "1.3.101.113" => "Ed448",
        "1.2.840.113549.1.1.10" => "RSA restricted to PSS",
        "1.2.840.10045.4.1" => "ECDSA with SHA-1",
        "1.2.840.10045.4.3.4" => "ECDSA with SHA-512",
        "1.2.840.113549.1.1.5" => "RSA with SHA-1",
        _ => return format!("OID {oid}"),
    };
    name.to_owned()
}
