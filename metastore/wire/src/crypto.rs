//! The one provider of cryptography for TLS.

use rustls::NamedGroup;
use rustls::crypto::CryptoProvider;

/// Returns the provider for all TLS configurations.
#[expect(deprecated, reason = "the workspace's Cargo.toml says why `ring` stays")]
pub fn crypto_provider() -> CryptoProvider {
    let mut provider = rustls::crypto::ring::default_provider();
    // A client sends a key share for the first group. P-384 would take a quarter of a short-lived client's CPU time.
    provider.kx_groups.sort_by_key(|group| group.name() != NamedGroup::X25519);
    provider
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x25519_is_preferred_and_the_group_of_earlier_releases_is_accepted() {
        let groups = Vec::from_iter(crypto_provider().kx_groups.iter().map(|group| group.name()));
        assert_eq!(groups[0], NamedGroup::X25519);
        assert!(groups.contains(&NamedGroup::secp384r1));
    }
}
