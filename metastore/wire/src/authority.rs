//! The cluster's certificate authority (CA).

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SerialNumber,
};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::CertificateDer;

use crate::{
    IdentityError, PeerName, Role, Signer, StoredCertificate,
    names::{check_label, file_stem, role_name},
    pem_file::{PemFile, read, read_certificates},
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The default validity period of a certificate.
const VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// The error for a foreign CA, such as a company's.
const NO_CLUSTER: &str =
    "the CA certificate names no cluster; only a CA created by `inkfast certs create` can sign";

/// The certificate authority (CA) that issues the certificates of a cluster's processes.
///
/// Keep its key (`ca.key`) secret: anyone who has it can impersonate any process.
///
/// On Unix, the files are created with mode 0600. On Windows, they inherit the ACL of their directory, so use a
/// directory that only their owner can read.
pub struct CertificateAuthority {
    dir: PathBuf,
    cluster: String,
    issuer: Issuer<'static, KeyPair>,
    /// The CA certificate.
    certificate: CertificateDer<'static>,
    /// How long the certificates of processes are valid.
    validity: Duration,
}

impl CertificateAuthority {
    /// Opens a cluster's CA, which consists of the certificate `DIR/ca.pem` and the key
    /// `DIR/ca.key`. If there is no certificate, creates both files and the directory.
    ///
    /// Fails if the directory contains the CA of another cluster, or a certificate without its
    /// key.
    pub fn open_or_create(dir: &Path, cluster: &str) -> Result<Self, IdentityError> {
        check_label(cluster)?;
        let certificate_path = dir.join("ca.pem");
        if !certificate_path.exists() {
            fs::create_dir_all(dir).map_err(|error| write_error(dir, &error))?;
            create(dir, cluster, &[])?;
        }

        let authority = Self::open(dir)?;
        if authority.cluster != cluster {
            let stored_name = authority_name(&authority.cluster);
            let expected_name = authority_name(cluster);
            let why = format!(
                "the certificate belongs to the CA {stored_name}, not {expected_name}; choose another directory"
            );
            return Err(IdentityError::bad(&certificate_path, why));
        }
        Ok(authority)
    }

    /// Opens the CA in a directory, regardless of its cluster.
    pub fn open(dir: &Path) -> Result<Self, IdentityError> {
        let certificate_path = dir.join("ca.pem");
        let key_path = dir.join("ca.key");
        let bad_certificate = |error: String| IdentityError::bad(&certificate_path, error);
        let certificates = read_certificates(&certificate_path)?;
        let key = PemFile { path: &key_path, bytes: &read(&key_path)? }.key()?;
        let key = KeyPair::try_from(&key).map_err(|_| {
            IdentityError::bad(
                &key_path,
                "the key is not in PKCS #8: convert it with `openssl pkey`",
            )
        })?;

        // The file may also contain older CAs. Find the certificate that belongs to the key.
        for certificate in certificates {
            let decoded = webpki::EndEntityCert::try_from(&certificate)
                .map_err(|error| bad_certificate(error.to_string()))?;
            if decoded.subject_public_key_info().as_ref() != key.subject_public_key_info() {
                continue;
            }

            let cluster =
                cluster_of(&certificate).ok_or_else(|| bad_certificate(NO_CLUSTER.into()))?;
            let params =
                authority_params(&cluster).map_err(|error| bad_certificate(error.to_string()))?;
            let issuer = Issuer::new(params, key);
            return Ok(Self { dir: dir.into(), cluster, issuer, certificate, validity: VALIDITY });
        }
        Err(IdentityError::bad(
            &key_path,
            "the file is not the key of the ca.pem in the same directory",
        ))
    }

    /// Returns the name of the cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Sets the validity period of the certificates that this CA issues. The default is ten years.
    #[must_use]
    pub fn with_validity(self, validity: Duration) -> Self {
        Self { validity, ..self }
    }

    /// Creates the certificate and key of a process: `DIR/<role>.pem` and `.key`, or
    /// `DIR/<role>-<name>.pem` and `.key` if a name is given. Without a name, the process is named
    /// after its role. Does nothing if the certificate exists.
    pub fn issue(&self, role: Role, name: Option<&str>) -> Result<(), IdentityError> {
        if let Some(name) = name {
            check_label(name)?;
        }
        let certificate_path = self.dir.join(format!("{}.pem", file_stem(role, name)));
        if certificate_path.exists() {
            return Ok(());
        }
        self.renew(role, name)
    }

    /// Like [`issue`](Self::issue), but replaces the certificate and the key if they exist.
    ///
    /// A process that uses these files continues with the old ones until both are replaced.
    pub fn renew(&self, role: Role, name: Option<&str>) -> Result<(), IdentityError> {
        if let Some(name) = name {
            check_label(name)?;
        }

        let stem = file_stem(role, name);
        let certificate_path = self.dir.join(format!("{stem}.pem"));
        let name = name.map_or_else(|| role.to_string(), str::to_string);
        let peer = PeerName { cluster: self.cluster.clone(), role, name };

        let certificate_error = |error| IdentityError::bad(&certificate_path, error);
        let key = new_key().map_err(certificate_error)?;
        let certificate = process_params(&peer, self.validity)
            .and_then(|params| params.signed_by(&key, &self.issuer))
            .map_err(certificate_error)?;

        // The certificate is written last: its presence means that the identity is complete.
        let key_path = self.dir.join(format!("{stem}.key"));
        write([(&key_path, key.serialize_pem()), (&certificate_path, certificate.pem())])
    }

    /// Starts a CA rotation: creates a new CA, which signs from now on, and keeps the old CA's certificate
    /// after the new one in `ca.pem`. Does nothing, and returns false, if a rotation is already in progress.
    /// The old CA's key is not required.
    ///
    /// Certificates issued from now on are accepted only by processes that have the new `ca.pem`.
    pub fn begin_rotation(dir: &Path) -> Result<bool, IdentityError> {
        let path = dir.join("ca.pem");
        let certificates = read_certificates(&path)?;
        if !dir.join("ca.key").exists() {
            // Without the key, it is unknown which CA was the current one, so all their certificates are kept.
            let cluster = certificates.iter().find_map(cluster_of);
            let cluster = cluster.ok_or_else(|| IdentityError::bad(&path, NO_CLUSTER))?;
            create(dir, &cluster, &certificates)?;
            return Ok(true);
        }

        let authority = Self::open(dir)?;
        // The first certificate normally belongs to the key. If not, a crash has left a new certificate without its
        // key, and the rotation begins again.
        let is_rotating = certificates.len() > 1 && certificates[0] == authority.certificate;
        if is_rotating {
            return Ok(false);
        }
        create(dir, &authority.cluster, &[authority.certificate])?;
        Ok(true)
    }

    /// Completes a CA rotation: removes the old CA certificates from `ca.pem`. Does
    /// nothing, and returns false, if there are none.
    ///
    /// Fails if a certificate in the directory is still signed by an old CA.
    pub fn finish_rotation(dir: &Path) -> Result<bool, IdentityError> {
        let path = dir.join("ca.pem");
        let authority = Self::open(dir)?;
        if read_certificates(&path)?.len() == 1 {
            return Ok(false);
        }

        for certificate in StoredCertificate::list(dir)? {
            // The list includes the CAs themselves, which have no role.
            let is_of_process = certificate.role.is_some();
            if is_of_process && certificate.signer != Signer::Current {
                let why =
                    "the certificate is not signed by the new CA: renew the certificates first";
                return Err(IdentityError::bad(&dir.join(&certificate.file), why));
            }
        }

        write([(&path, pem(&authority.certificate))])?;
        Ok(true)
    }
}

/// Creates a CA. Its `ca.pem` also contains the certificates of older CAs.
fn create(
    dir: &Path,
    cluster: &str,
    older_cas: &[CertificateDer<'_>],
) -> Result<(), IdentityError> {
    let certificate_path = dir.join("ca.pem");
    let certificate_error = |error| IdentityError::bad(&certificate_path, error);
    let key = new_key().map_err(certificate_error)?;
    let certificate = authority_params(cluster)
        .and_then(|params| params.self_signed(&key))
        .map_err(certificate_error)?;
    let mut certificates_pem = certificate.pem();
    certificates_pem.extend(older_cas.iter().map(pem));

    let key_path = dir.join("ca.key");
    let key_file = (&key_path, key.serialize_pem());
    let certificate_file = (&certificate_path, certificates_pem);
    if older_cas.is_empty() {
        // The certificate is written last: a key without one has signed nothing and is replaced.
        write([key_file, certificate_file])
    } else {
        // The old key is replaced last: until then, the old CA is complete.
        write([certificate_file, key_file])
    }
}

fn pem(certificate: &CertificateDer<'_>) -> String {
    pem::encode(&pem::Pem::new("CERTIFICATE", certificate.to_vec()))
}

/// Generates an Ed25519 key in version 1 of PKCS #8. Version 2, which has the public key as well, cannot be
/// read by OpenSSL before 3.1.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    /// What comes before the 32 bytes of the private key (RFC 8410, section 7).
    const HEADER: [u8; 16] = *b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    let version_2 = KeyPair::generate_for(&PKCS_ED25519)?.serialize_der();
    let private = version_2.get(HEADER.len()..HEADER.len() + 32).unwrap_or_default();
    KeyPair::try_from([&HEADER, private].concat())
}

fn authority_name(cluster: &str) -> String {
    format!("ca.{cluster}.inkfast")
}

/// Returns the cluster that a CA is for.
fn cluster_of(authority: &CertificateDer<'_>) -> Option<String> {
    let authority = webpki::EndEntityCert::try_from(authority).ok()?;
    authority.valid_dns_names().find_map(|name| {
        let cluster = name.strip_prefix("ca.")?.strip_suffix(".inkfast")?;
        check_label(cluster).ok().map(|()| cluster.to_owned())
    })
}

fn authority_params(cluster: &str) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params(authority_name(cluster), vec![authority_name(cluster)], VALIDITY)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(params)
}

fn process_params(peer: &PeerName, validity: Duration) -> Result<CertificateParams, rcgen::Error> {
    let names = vec![role_name(&peer.cluster, peer.role), peer.to_string()];
    let mut params = params(peer.to_string(), names, validity)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Returns the parameters that the certificates of CAs and of processes have in common.
fn params(
    common_name: String,
    dns_names: Vec<String>,
    validity: Duration,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(dns_names)?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.serial_number = Some(serial_number()?);

    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let unix_epoch = rcgen::date_time_ymd(1970, 1, 1);
    // Valid from yesterday, because the clocks of the machines may differ.
    params.not_before = unix_epoch + since_epoch.saturating_sub(DAY);
    params.not_after = unix_epoch + since_epoch + validity;
    Ok(params)
}

/// Returns a random, positive number of exactly 20 bytes. DER omits leading zeros, and a simulation repeats only if
/// each handshake has the same size as in the last run.
fn serial_number() -> Result<SerialNumber, rcgen::Error> {
    let mut bytes = [0; 20];
    SystemRandom::new().fill(&mut bytes).map_err(|_| rcgen::Error::RingUnspecified)?;
    bytes[0] = 0x40 | (bytes[0] & 0x3f);
    Ok(SerialNumber::from_slice(&bytes))
}

/// Replaces files, one right after the other, each atomically. On Unix, only their owner can read them.
fn write<const N: usize>(files: [(&PathBuf, String); N]) -> Result<(), IdentityError> {
    let temporary = |path: &PathBuf| {
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".tmp");
        temporary
    };
    for (path, content) in &files {
        write_new(Path::new(&temporary(path)), content)
            .map_err(|error| write_error(path, &error))?;
    }
    for (path, _) in &files {
        fs::rename(temporary(path), path).map_err(|error| write_error(path, &error))?;
    }
    Ok(())
}

/// Writes and fsyncs a new file, in place of any existing one. On Unix, only its owner can read it.
fn write_new(path: &Path, content: &str) -> io::Result<()> {
    // A crash may have left the file. `create_new` below guarantees that no other process has the new one open.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let mut options = fs::File::options();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.open(path)?;
    file.write_all(content.as_bytes())?;
    file.sync_all()
}

fn write_error(path: &Path, error: &io::Error) -> IdentityError {
    IdentityError::Write { path: path.into(), why: error.to_string() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Of serial numbers that are merely random, one in 256 is shorter.
    #[test]
    fn certificates_with_the_same_names_have_the_same_size() {
        let size = |_| {
            let params = authority_params("main").unwrap();
            params.self_signed(&new_key().unwrap()).unwrap().der().len()
        };
        let sizes: BTreeSet<_> = (0..2000).map(size).collect();
        assert_eq!(sizes.len(), 1, "{sizes:?}");
    }
}
