//! Verifies stored certificates and keys, and builds the TLS configuration from them.

use std::{path::Path, sync::Arc};

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::{
    RootCertStore,
    client::Resumption,
    pki_types::{CertificateDer, PrivateKeyDer},
    server::WebPkiClientVerifier,
};

use crate::crypto::crypto_provider;
use crate::{
    CertificateState, IdentityError, PeerName, Role,
    algorithms::{SUPPORTED_KEYS, explain_unsupported_key},
    chain::{CertificationPath, Chain},
    pem_file::PemFile,
    quic_config::server_config,
};

/// The protocol's name in TLS. Peers that speak another protocol fail in the TLS handshake.
const ALPN: &[u8] = b"inkfast";

/// What a connection needs to prove the name of this process and to verify its peer.
pub(crate) struct Credentials {
    pub(crate) name: PeerName,
    /// When the chain expires and is due for renewal.
    pub(crate) state: CertificateState,
    /// When the chain becomes valid, as Unix time in milliseconds.
    pub(crate) starts_at_ms: u64,
    pub(crate) client: quinn::ClientConfig,
    pub(crate) server: Arc<quinn::ServerConfig>,
}

/// A certificate chain that peers with the same CAs accept.
pub(crate) struct VerifiedChain<'a> {
    path: &'a Path,
    name: PeerName,
    state: CertificateState,
    starts_at_ms: u64,
    roots: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

impl<'a> VerifiedChain<'a> {
    /// Fails if peers would reject the certificate at this time, or if it is not for the given role.
    ///
    /// `authority` has the certificates of the trusted CAs. Without a `role`, any role is accepted.
    pub(crate) fn new(
        authority: PemFile<'_>,
        certificate: PemFile<'a>,
        role: Option<Role>,
    ) -> Result<Self, IdentityError> {
        let authorities = authority.certificates()?;
        let mut roots = RootCertStore::empty();
        for root in &authorities {
            roots.add(root.clone()).map_err(|error| IdentityError::bad(authority.path, error))?;
        }

        let path = certificate.path;
        let certificates = certificate.certificates()?;
        let chain = Chain { certificates: &certificates, authorities: &authorities };
        let (name, path_to_ca) = chain
            .verify(role, &file_name(authority.path))
            .map_err(|why| IdentityError::bad(path, why))?;
        let CertificationPath { state, starts_at_ms, .. } = path_to_ca;
        Ok(Self { path, name, state, starts_at_ms, roots, certificates })
    }

    /// Fails if TLS cannot sign with the key, or if it is not the certificate's.
    pub(crate) fn with_key(self, key: PemFile<'_>) -> Result<Credentials, IdentityError> {
        let certificate_path = self.path;
        let own_certificate = self.certificates[0].clone();
        self.configure(key.key()?).map_err(|error| {
            // An unsupported algorithm is reported for the certificate, because another key alone would not fix it.
            if let Some(why) = explain_unsupported_key(&own_certificate) {
                return IdentityError::bad(certificate_path, format!("the certificate {why}"));
            }
            let why = match error {
                rustls::Error::InconsistentKeys(_) => {
                    format!("the key does not match {}", file_name(certificate_path))
                }
                _ => format!("{error}; use an unencrypted key: {SUPPORTED_KEYS}"),
            };
            IdentityError::bad(key.path, why)
        })
    }

    /// Builds the TLS configurations for outgoing and for incoming connections.
    fn configure(self, key: PrivateKeyDer<'static>) -> Result<Credentials, rustls::Error> {
        let Self { name, state, starts_at_ms, roots, certificates: chain, .. } = self;
        let mut provider = crypto_provider();
        // Encryption is the largest cost of a read, and AES-128 takes a quarter less time than AES-256.
        let fastest = rustls::CipherSuite::TLS13_AES_128_GCM_SHA256;
        // Move it to the front: `false` sorts first.
        provider.cipher_suites.sort_by_key(|suite| suite.suite() != fastest);
        // A server has its own ranking of the groups that a client offers. If it prefers another one than the first, the
        // handshake takes one more round trip. All releases accept the first.
        let mut client_provider = provider.clone();
        client_provider.kx_groups.truncate(1);
        let provider = Arc::new(provider);

        let versions = &[&rustls::version::TLS13];
        let roots = Arc::new(roots);
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
                .build()
                .map_err(|error| rustls::Error::General(error.to_string()))?;

        let mut client = rustls::ClientConfig::builder_with_provider(Arc::new(client_provider))
            .with_protocol_versions(versions)?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain.clone(), key.clone_key())?;
        client.alpn_protocols = vec![ALPN.to_vec()];
        // Connections are few and long-lived, so resuming TLS sessions would save little.
        client.resumption = Resumption::disabled();

        let mut server = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)?
            .with_client_cert_verifier(client_verifier)
            .with_single_cert(chain, key)?;
        server.alpn_protocols = vec![ALPN.to_vec()];
        // Tickets only serve to resume sessions.
        server.send_tls13_tickets = 0;

        let no_cipher =
            |_| rustls::Error::General("the TLS provider does not support QUIC's cipher".into());
        let client = QuicClientConfig::try_from(client).map_err(no_cipher)?;
        let server = QuicServerConfig::try_from(server).map_err(no_cipher)?;
        Ok(Credentials {
            name,
            state,
            starts_at_ms,
            client: quinn::ClientConfig::new(Arc::new(client)),
            server: Arc::new(server_config(Arc::new(server))),
        })
    }
}

pub(crate) fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
