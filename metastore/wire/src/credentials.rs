//! Parses stored certificates and keys, and builds the TLS configuration from them.

use std::{fs, path::Path, sync::Arc};

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::{
    RootCertStore,
    client::Resumption,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
    server::WebPkiClientVerifier,
};

use crate::{
    IdentityError, PeerName,
    quic_config::{client_config, server_config},
    validity,
};

/// The protocol's name in TLS. Peers that speak another protocol fail in the TLS handshake.
const ALPN: &[u8] = b"inkfast";

/// What a connection needs to prove the name of this process and to verify its peer.
pub(crate) struct Credentials {
    pub(crate) name: PeerName,
    /// When the certificate expires, as Unix time in milliseconds.
    pub(crate) ends_at_ms: u64,
    pub(crate) client: quinn::ClientConfig,
    pub(crate) server: Arc<quinn::ServerConfig>,
}

impl Credentials {
    /// Fails if the three do not belong together, or if the certificate is not valid at this time.
    pub(crate) fn new(
        authority: Part<'_>,
        certificate: Part<'_>,
        key: Part<'_>,
    ) -> Result<Self, IdentityError> {
        let mut roots = RootCertStore::empty();
        for root in authority.certificates()? {
            roots.add(root).map_err(|error| IdentityError::bad(authority.path, error))?;
        }
        let chain = certificate.certificates()?;
        let key_path = key.path;
        let key = key.key()?;
        let bad = |why: String| IdentityError::bad(certificate.path, why);
        let name = PeerName::of_certificate(&chain[0]).map_err(bad)?;
        let [authority, file] = [authority, certificate]
            .map(|part| part.path.file_name().unwrap_or_default().display());
        Self::of_chain(name, roots, chain, key).map_err(|error| {
            if matches!(error, rustls::Error::InconsistentKeys(_)) {
                return IdentityError::bad(key_path, format!("the key does not match {file}"));
            }
            bad(match validity::explain(&error.to_string()) {
                Some(why) => format!("the certificate {why}"),
                None => format!(
                    "{error}; check that {authority} belongs to the CA that issued this certificate"
                ),
            })
        })
    }

    fn of_chain(
        name: PeerName,
        roots: RootCertStore,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, rustls::Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let versions = &[&rustls::version::TLS13];
        let roots = Arc::new(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        // Peers would reject a certificate that we reject ourselves: fail now, with a clear error.
        let now = UnixTime::now();
        verifier.verify_client_cert(&chain[0], &chain[1..], now)?;
        let ends_at_ms =
            validity::end_ms(&chain, &roots.roots, now).map_err(rustls::Error::General)?;

        let mut client = rustls::ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain.clone(), key.clone_key())?;
        client.alpn_protocols = vec![ALPN.to_vec()];
        // Connections are few and long-lived, so resuming TLS sessions would save little.
        client.resumption = Resumption::disabled();

        let mut server = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)?;
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.send_tls13_tickets = 0;

        let no_cipher =
            |_| rustls::Error::General("the TLS provider does not support QUIC's cipher".into());
        let client = QuicClientConfig::try_from(client).map_err(no_cipher)?;
        let server = QuicServerConfig::try_from(server).map_err(no_cipher)?;
        Ok(Self {
            name,
            ends_at_ms,
            client: client_config(Arc::new(client)),
            server: Arc::new(server_config(Arc::new(server))),
        })
    }
}

/// A certificate or a key, and its path for errors.
#[derive(Clone, Copy)]
pub(crate) struct Part<'a> {
    pub(crate) path: &'a Path,
    pub(crate) bytes: &'a [u8],
}

impl Part<'_> {
    /// Decodes one certificate or more. An empty list is an error.
    fn certificates(self) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
        if self.is_der() {
            return Ok(vec![CertificateDer::from(self.bytes.to_vec())]);
        }
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.bytes).collect();
        let certificates = certificates.map_err(|error| IdentityError::bad(self.path, error))?;
        if certificates.is_empty() {
            return Err(IdentityError::bad(self.path, "no PEM certificate found"));
        }
        Ok(certificates)
    }

    fn key(self) -> Result<PrivateKeyDer<'static>, IdentityError> {
        if self.is_der() {
            return PrivateKeyDer::try_from(self.bytes.to_vec())
                .map_err(|error| IdentityError::bad(self.path, error));
        }
        PrivateKeyDer::from_pem_slice(self.bytes)
            .map_err(|error| IdentityError::bad(self.path, error))
    }

    /// Whether this is DER, which begins with a sequence, and not text with PEM in it.
    fn is_der(self) -> bool {
        const SEQUENCE: u8 = 0x30;
        const PEM: &[u8] = b"-----BEGIN";
        self.bytes.first() == Some(&SEQUENCE) && !self.bytes.windows(PEM.len()).any(|at| at == PEM)
    }
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, IdentityError> {
    fs::read(path)
        .map_err(|error| IdentityError::Read { path: path.into(), why: error.to_string() })
}

/// Reads the certificates of a file. An empty list is an error.
pub(crate) fn read_certificates(
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    Part { path, bytes: &read(path)? }.certificates()
}
