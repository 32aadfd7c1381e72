//! Process names, as stated in certificates.

use std::{
    ffi::OsStr,
    fmt,
    path::{Path, PathBuf},
    str::FromStr,
};

use rustls::pki_types::CertificateDer;

/// The last label of every DNS name in a certificate.
const SUFFIX: &str = "inkfast";

/// The longest label that DNS allows.
const LABEL_BYTES_MAX: usize = 63;

/// The role of a process in the cluster. A server accepts only certain roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Writes and reads ledgers.
    Client,
    /// Stores entries.
    Bookie,
    /// Stores the cluster's metadata.
    Metastore,
    /// Operates the cluster.
    Admin,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 4] = [Self::Client, Self::Bookie, Self::Metastore, Self::Admin];

    fn as_str(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Bookie => "bookie",
            Self::Metastore => "metastore",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.as_str())
    }
}

impl FromStr for Role {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        Self::ALL.into_iter().find(|role| role.as_str() == text).ok_or_else(|| {
            let why = "expected client, bookie, metastore or admin";
            IdentityError::Name { name: text.into(), why: why.into() }
        })
    }
}

/// The name in a process's certificate. It is displayed and parsed as
/// `<name>.<role>.<cluster>.inkfast`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerName {
    /// The name of the cluster.
    pub cluster: String,
    /// The role of the process.
    pub role: Role,
    /// The name of the process. Several processes may share one.
    pub name: String,
}

impl PeerName {
    /// Reads the name from a certificate, without verifying the certificate.
    pub(crate) fn of_certificate(certificate: &CertificateDer<'_>) -> Result<Self, String> {
        let certificate = webpki::EndEntityCert::try_from(certificate)
            .map_err(|error| format!("the certificate cannot be decoded: {error}"))?;
        // Other DNS names, such as the role's `bookie.prod.inkfast`, do not parse and are skipped.
        let mut peer_names = certificate.valid_dns_names().filter_map(|name| name.parse().ok());
        match (peer_names.next(), peer_names.next()) {
            (Some(name), None) => Ok(name),
            _ => Err(format!(
                "the certificate must have exactly one name <name>.<role>.<cluster>.{SUFFIX}"
            )),
        }
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.name, role_name(&self.cluster, self.role))
    }
}

impl FromStr for PeerName {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let labels: Vec<&str> = text.split('.').collect();
        let [name, role, cluster, SUFFIX] = labels[..] else {
            let why = format!("expected <name>.<role>.<cluster>.{SUFFIX}");
            return Err(IdentityError::Name { name: text.into(), why });
        };
        check_label(name)?;
        check_label(cluster)?;
        Ok(Self { cluster: cluster.into(), role: role.parse()?, name: name.into() })
    }
}

/// Returns the DNS name that all processes of a role share. Clients verify a server by it.
pub(crate) fn role_name(cluster: &str, role: Role) -> String {
    format!("{role}.{cluster}.{SUFFIX}")
}

/// Checks that a cluster's or a process's name can be a DNS label.
pub fn check_label(label: &str) -> Result<(), IdentityError> {
    // The error below quotes the label, so a private key that was passed by mistake is rejected first.
    check_no_key("the name", label)?;

    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let has_outer_hyphen = label.starts_with('-') || label.ends_with('-');
    let has_valid_length = (1..=LABEL_BYTES_MAX).contains(&label.len());
    if !has_valid_length || has_outer_hyphen || !label.bytes().all(is_allowed) {
        let why = "expected 1 to 63 characters from a-z, 0-9 and -, with no leading or trailing -";
        return Err(IdentityError::Name { name: label.into(), why: why.into() });
    }
    Ok(())
}

/// Fails if a path or a name has the text of a private key, which any later error would quote. `what` describes the
/// value.
pub fn check_no_key(what: &str, value: impl AsRef<OsStr>) -> Result<(), IdentityError> {
    if !value.as_ref().to_string_lossy().contains("PRIVATE KEY-----") {
        return Ok(());
    }
    let why = "the value contains a private key; save the key in the directory of certificates, and pass a path or \
               a name";
    Err(IdentityError::bad(Path::new(what), why))
}

/// Returns the name of an identity's two files without the extension.
pub(crate) fn file_stem(role: Role, name: Option<&str>) -> String {
    name.map_or_else(|| role.to_string(), |name| format!("{role}-{name}"))
}

/// Why a name, or a certificate or key file, cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// A name is not valid.
    #[error("invalid name {name:?}: {why}")]
    Name {
        /// The name.
        name: String,
        /// The rule that it breaks.
        why: String,
    },
    /// A file cannot be read.
    #[error(
        "cannot read {path}: {why}; issue certificates with the cluster's CA, and copy them \
         to the machines that use them"
    )]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error.
        why: String,
    },
    /// A file cannot be written.
    #[error("cannot write {path}: {why}")]
    Write {
        /// The file.
        path: PathBuf,
        /// The system's error.
        why: String,
    },
    /// A file has invalid content.
    #[error("cannot use {path}: {why}")]
    Bad {
        /// The file or, for an identity from memory, the name of the part.
        path: PathBuf,
        /// The problem with its content.
        why: String,
    },
}

impl IdentityError {
    pub(crate) fn bad(path: &Path, why: impl fmt::Display) -> Self {
        Self::Bad { path: path.into(), why: why.to_string() }
    }
}
