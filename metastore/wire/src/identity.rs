//! The identity of a process: its name, certificate and key.

use std::{ffi::OsString, fmt, fs, path::Path, sync::Arc};

use inkfast_text::shell;

use crate::{
    CertificateState,
    certificate_state::now_ms,
    credentials::{Credentials, VerifiedChain},
    names::{IdentityError, PeerName, Role, check_label},
    pem_file::PemFile,
    renewal::{CredentialFiles, CurrentCredentials},
    validity::{date, not_valid_yet},
};

/// Authenticates this process to its peers, and verifies their certificates.
///
/// Holds this process's certificate and key, and the cluster's CA certificates. An identity that
/// was loaded from files reloads them for new connections, so certificates can be renewed without a
/// restart.
#[derive(Clone)]
pub struct Identity(Arc<CurrentCredentials>);

impl Identity {
    /// Loads an identity from files: the CA certificate `DIR/ca.pem`, and the certificate and key
    /// `DIR/<role>.pem` and `.key`, or `DIR/<role>-<name>.pem` and `.key` if a name is given.
    /// `ca.pem` may contain several certificates during a CA rotation.
    ///
    /// Fails if the three files do not match, if the certificate is for another role, or if peers
    /// would reject it: because of its dates, algorithms or key usages, or because a server's
    /// certificate lacks the DNS name of its role.
    ///
    /// Changed files are reloaded before the next new connection. If they are invalid then, for
    /// example because they are still being copied, the previous credentials stay in use and a
    /// warning is logged. [`certificate_state`](Self::certificate_state) has the reason.
    pub fn load(dir: &Path, role: Role, name: Option<&str>) -> Result<Self, IdentityError> {
        if let Some(name) = name {
            check_label(name)?;
        }
        let files = CredentialFiles::new(dir, role, name);
        // The user may have forgotten to give the name. That deserves better advice than a missing file.
        if name.is_none() && !files.certificate.exists() {
            fail_if_named_certificates_exist(dir, role, &files.certificate)?;
        }
        CurrentCredentials::of_files(files).map(|current| Self(Arc::new(current)))
    }

    /// Creates an identity from memory, for programs that do not keep their keys in files. Each
    /// argument is PEM, with the same content as the file that [`load`](Self::load) reads:
    /// the CA certificate, this process's certificate, and its key.
    ///
    /// Fails if the three do not match, or if peers would reject the certificate.
    pub fn from_bytes(
        authority: &[u8],
        certificate: &[u8],
        key: &[u8],
    ) -> Result<Self, IdentityError> {
        // The paths only name the parts in errors. `None` accepts a certificate of any role.
        let credentials = VerifiedChain::new(
            PemFile { path: Path::new("the CA certificate"), bytes: authority },
            PemFile { path: Path::new("the certificate"), bytes: certificate },
            None,
        )?
        .with_key(PemFile { path: Path::new("the key"), bytes: key })?;
        Ok(Self(Arc::new(CurrentCredentials::of_memory(credentials))))
    }

    /// Returns the name in this process's certificate. It never changes.
    pub fn name(&self) -> &PeerName {
        self.0.name()
    }

    /// Returns when this process's certificate expires, as Unix time in milliseconds.
    pub fn ends_at_ms(&self) -> u64 {
        self.credentials().state.ends_at_ms
    }

    /// Returns the state of this process's certificate. Reloads the files first if they have changed.
    pub fn certificate_state(&self) -> CertificateState {
        self.0.certificate_state()
    }

    /// Returns why this process's certificate is not valid by this machine's clock, or `None` if it is valid. The text
    /// is a predicate, such as "expired on 2026-12-31: renew it".
    #[doc(hidden)]
    pub fn why_not_valid_now(&self) -> Option<String> {
        let credentials = self.credentials();
        let now_ms = now_ms();
        if now_ms < credentials.starts_at_ms {
            return Some(not_valid_yet(
                &date(credentials.starts_at_ms / 1000),
                &date(now_ms / 1000),
            ));
        }
        if credentials.state.is_expired(now_ms) {
            return credentials.state.expiry_warning(now_ms);
        }
        None
    }

    /// Returns what a new connection uses.
    pub(crate) fn credentials(&self) -> Arc<Credentials> {
        self.0.get()
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Identity({})", self.name())
    }
}

/// Explains a missing `<role>.pem`: fails with advice if the directory has any `<role>-<name>.pem` instead.
fn fail_if_named_certificates_exist(
    dir: &Path,
    role: Role,
    missing_path: &Path,
) -> Result<(), IdentityError> {
    let name_of = |file: OsString| {
        let name = file.to_str()?.strip_suffix(".pem")?.strip_prefix(&format!("{role}-"))?;
        Some(name.to_owned())
    };
    // Errors are ignored: without this advice, the caller still reports the missing file.
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<_> = files.filter_map(|file| name_of(file.file_name())).collect();
    names.sort();

    let Some(first_name) = names.first() else { return Ok(()) };
    // Only the daemons have an option for the name.
    let by_option = if matches!(role, Role::Bookie | Role::Metastore) {
        format!("with {}, or ", shell::option("--identity", first_name))
    } else {
        String::new()
    };
    Err(IdentityError::bad(
        missing_path,
        format!(
            "no such file, but there are certificates with these names: {}; choose one {by_option}\
             with `identity` in the configuration file",
            names.join(", "),
        ),
    ))
}
