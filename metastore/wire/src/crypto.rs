//! The one provider of cryptography for TLS.

use rustls::crypto::CryptoProvider;

/// Returns the provider for all TLS configurations.
#[expect(deprecated, reason = "the workspace's Cargo.toml says why `ring` stays")]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
