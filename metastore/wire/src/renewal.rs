//! A process's current credentials, which are reloaded when their files change.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use crate::sync::{Mutex, MutexGuard};
use crate::{
    CertificateState, IdentityError, PeerName, Role,
    credentials::{Credentials, VerifiedChain},
    names::file_stem,
    pem_file::{PemFile, read},
    validity::date,
};

/// The maximum number of attempts to read files that change during the read.
const READS_MAX: usize = 10;

/// Credentials that are replaced when their files change.
pub(crate) struct CurrentCredentials {
    name: PeerName,
    /// None if they are from memory.
    files: Option<CredentialFiles>,
    state: Mutex<State>,
}

struct State {
    credentials: Arc<Credentials>,
    /// The files' versions that the credentials are from.
    versions: [Option<Version>; 3],
    /// Why the present files are not in use.
    rejected: Option<String>,
}

/// The files of one identity.
#[derive(Clone)]
pub(crate) struct CredentialFiles {
    role: Role,
    authority: PathBuf,
    pub(crate) certificate: PathBuf,
    key: PathBuf,
}

/// Tells versions of a file apart. A file that replaces another one within a tick of the clock has another
/// inode.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    modified_at: Option<SystemTime>,
    bytes: u64,
    inode: u64,
}

impl CurrentCredentials {
    pub(crate) fn of_files(files: CredentialFiles) -> Result<Self, IdentityError> {
        let (credentials, versions) = files.read()?;
        Ok(Self::new(credentials, Some(files.absolute()), versions))
    }

    pub(crate) fn of_memory(credentials: Credentials) -> Self {
        Self::new(credentials, None, [None; 3])
    }

    fn new(
        credentials: Credentials,
        files: Option<CredentialFiles>,
        versions: [Option<Version>; 3],
    ) -> Self {
        let name = credentials.name.clone();
        let credentials = Arc::new(credentials);
        let state = State { credentials, versions, rejected: None };
        Self { name, files, state: Mutex::new(state) }
    }

    pub(crate) const fn name(&self) -> &PeerName {
        &self.name
    }

    /// Returns the credentials for a new connection. Reads the files first if they have changed.
    ///
    /// The files are checked on every call, which is cheap compared with a handshake. A rotation step that is
    /// complete on all machines therefore applies to all later connections.
    pub(crate) fn get(&self) -> Arc<Credentials> {
        self.refreshed().credentials.clone()
    }

    pub(crate) fn certificate_state(&self) -> CertificateState {
        let state = self.refreshed();
        CertificateState { rejected: state.rejected.clone(), ..state.credentials.state.clone() }
    }

    /// Locks the state, and reloads the files first if they have changed.
    fn refreshed(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        match &self.files {
            Some(files) if files.versions() != state.versions => self.renew(files, &mut state),
            // The files in use may be back, for example behind a symbolic link.
            _ => state.rejected = None,
        }
        state
    }

    /// Replaces the credentials, unless the files are being replaced just now or peers would reject them.
    fn renew(&self, files: &CredentialFiles, state: &mut State) {
        match files.read().and_then(|read| self.check_name(files, read)) {
            Ok((credentials, versions)) => {
                let ends = date(credentials.state.ends_at_ms / 1000);
                tracing::info!(name = %self.name, %ends, "certificates reloaded");
                state.credentials = Arc::new(credentials);
                // A later change of the files is detected by comparing with these versions.
                state.versions = versions;
                state.rejected = None;
            }
            Err(error) => {
                let rejection = Some(error.to_string());
                // Every new connection retries the reload, so only a new reason is logged.
                if state.rejected != rejection {
                    tracing::warn!(
                        name = %self.name, %error,
                        "cannot reload the certificates, keeping the previous ones"
                    );
                }
                state.rejected = rejection;
            }
        }
    }

    /// Passes on what was read, unless its certificate has another name than this process.
    /// Peers know a process by its name, so the name cannot change while it runs.
    fn check_name<T>(
        &self,
        files: &CredentialFiles,
        loaded: (Credentials, T),
    ) -> Result<(Credentials, T), IdentityError> {
        let (credentials, _) = &loaded;
        let certificate_name = &credentials.name;
        let process_name = &self.name;
        if certificate_name == process_name {
            return Ok(loaded);
        }
        let why = format!(
            "the certificate is for {certificate_name}, but this process is {process_name}: restart it \
             to change its name"
        );
        Err(IdentityError::bad(&files.certificate, why))
    }
}

impl CredentialFiles {
    pub(crate) fn new(dir: &Path, role: Role, name: Option<&str>) -> Self {
        let stem = file_stem(role, name);
        Self {
            role,
            authority: dir.join("ca.pem"),
            certificate: dir.join(format!("{stem}.pem")),
            key: dir.join(format!("{stem}.key")),
        }
    }

    /// Keeps the paths valid if the process changes its working directory.
    fn absolute(self) -> Self {
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        Self {
            role: self.role,
            authority: absolute(self.authority),
            certificate: absolute(self.certificate),
            key: absolute(self.key),
        }
    }

    /// Reads all files, again if one was replaced meanwhile.
    fn read(&self) -> Result<(Credentials, [Option<Version>; 3]), IdentityError> {
        let mut reads = 1;
        loop {
            // Take the versions first, so that a change during the read causes another reload.
            let versions = self.versions();
            match self.read_once() {
                Ok(credentials) => return Ok((credentials, versions)),
                Err(_) if versions != self.versions() && reads < READS_MAX => reads += 1,
                Err(error) => return Err(error),
            }
        }
    }

    fn read_once(&self) -> Result<Credentials, IdentityError> {
        let Self { role, authority, certificate, key } = self;
        VerifiedChain::new(
            PemFile { path: authority, bytes: &read(authority)? },
            PemFile { path: certificate, bytes: &read(certificate)? },
            Some(*role),
        )?
        .with_key(PemFile { path: key, bytes: &read(key)? })
    }

    /// Returns the versions of the CA certificate, the certificate and the key. A missing file has none.
    fn versions(&self) -> [Option<Version>; 3] {
        [&self.authority, &self.certificate, &self.key].map(|path| {
            let metadata = fs::metadata(path).ok()?;
            #[cfg(unix)]
            let inode = std::os::unix::fs::MetadataExt::ino(&metadata);
            #[cfg(not(unix))]
            let inode = 0;
            Some(Version { modified_at: metadata.modified().ok(), bytes: metadata.len(), inode })
        })
    }
}
