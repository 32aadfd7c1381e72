//! Certificates and keys on disk.

use std::{fs, os::unix::fs::PermissionsExt};

use inkfast_wire::{
    CertificateAuthority, Identity, IdentityError, PeerName, Role, StoredCertificate,
};
use rustls::pki_types::{PrivateKeyDer, pem::PemObject};
use tempfile::TempDir;

use crate::support::Certs;

fn load_error(result: Result<Identity, IdentityError>) -> String {
    result.unwrap_err().to_string()
}

#[test]
fn identity_has_the_name_that_it_was_issued_for() {
    let dir = TempDir::new().unwrap();
    let authority = CertificateAuthority::open_or_create(&dir.path().join("new"), "main").unwrap();
    let dir = dir.path().join("new");
    authority.issue(Role::Bookie, Some("b-1")).unwrap();
    authority.issue(Role::Bookie, None).unwrap();
    for (name, expected) in [(Some("b-1"), "b-1"), (None, "bookie")] {
        let identity = Identity::load(&dir, Role::Bookie, name).unwrap();
        let name = PeerName { cluster: "main".into(), role: Role::Bookie, name: expected.into() };
        assert_eq!(identity.name(), &name);
        assert_eq!(name.to_string().parse(), Ok(name));
    }
}

#[test]
fn only_the_owner_can_read_keys() {
    let certs = Certs::new("main");
    for file in ["ca.key", "client.key"] {
        let metadata = fs::metadata(certs.dir.path().join(file)).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600, "{file}");
    }
}

#[test]
fn existing_certificates_are_kept() {
    let certs = Certs::new("main");
    let read = |file| fs::read(certs.dir.path().join(file)).unwrap();
    let before = ["ca.pem", "ca.key", "client.pem", "client.key"].map(read);
    let authority = CertificateAuthority::open_or_create(certs.dir.path(), "main").unwrap();
    authority.issue(Role::Client, None).unwrap();
    assert_eq!(["ca.pem", "ca.key", "client.pem", "client.key"].map(read), before);
    // New identities of the reopened authority are valid together with the old ones.
    authority.issue(Role::Client, Some("late")).unwrap();
    Identity::load(certs.dir.path(), Role::Client, Some("late")).unwrap();
}

#[test]
fn authority_of_another_cluster_is_not_opened() {
    let certs = Certs::new("main");
    let open_error = |cluster: &str| {
        CertificateAuthority::open_or_create(certs.dir.path(), cluster)
            .map(|_| ())
            .unwrap_err()
            .to_string()
    };
    assert!(open_error("other").contains("choose another directory"), "{}", open_error("other"));
    let other_certs = Certs::new("main");
    fs::copy(other_certs.dir.path().join("ca.key"), certs.dir.path().join("ca.key")).unwrap();
    assert!(open_error("main").contains("not the key of the ca.pem"), "{}", open_error("main"));
    fs::remove_file(certs.dir.path().join("ca.key")).unwrap();
    assert!(open_error("main").contains("cannot read"), "{}", open_error("main"));
}

#[test]
fn invalid_names_are_rejected() {
    let certs = Certs::new("main");
    let authority = CertificateAuthority::open_or_create(certs.dir.path(), "main").unwrap();
    let long = "x".repeat(64);
    for name in ["", "a.b", "Big", "../up", "-a", "a-", "\u{e9}", &long] {
        assert!(matches!(
            authority.issue(Role::Client, Some(name)),
            Err(IdentityError::Name { .. })
        ));
        assert!(matches!(
            Identity::load(certs.dir.path(), Role::Client, Some(name)),
            Err(IdentityError::Name { .. })
        ));
        let dir = TempDir::new().unwrap();
        assert!(CertificateAuthority::open_or_create(dir.path(), name).is_err());
    }
    for name in ["client.main.inkfast", "a.client.main.other", "a.king.main.inkfast", ""] {
        assert!(name.parse::<PeerName>().is_err(), "{name}");
    }
}

#[test]
fn mismatched_files_are_rejected() {
    let certs = Certs::new("main");
    let other_certs = Certs::new("main");
    let dir = certs.dir.path();
    let other_dir = other_certs.dir.path();
    let load = || Identity::load(dir, Role::Client, None);

    let good = fs::read(dir.join("client.key")).unwrap();
    fs::copy(other_dir.join("client.key"), dir.join("client.key")).unwrap();
    assert!(load_error(load()).ends_with("client.key: the key does not match client.pem"));
    fs::write(dir.join("client.key"), "no key").unwrap();
    assert!(load_error(load()).contains("client.key"));
    fs::write(dir.join("client.key"), good).unwrap();

    fs::copy(other_dir.join("client.pem"), dir.join("client.pem")).unwrap();
    fs::copy(other_dir.join("client.key"), dir.join("client.key")).unwrap();
    assert!(load_error(load()).contains("check that ca.pem belongs to the CA"));

    fs::copy(dir.join("bookie.pem"), dir.join("client.pem")).unwrap();
    fs::copy(dir.join("bookie.key"), dir.join("client.key")).unwrap();
    assert!(load_error(load()).contains("the certificate is for the role bookie, not client"));

    fs::write(dir.join("client.pem"), "").unwrap();
    assert!(load_error(load()).contains("no PEM certificate"));
    fs::copy(dir.join("ca.pem"), dir.join("client.pem")).unwrap();
    assert!(load_error(load()).contains("exactly one name"));
    fs::remove_file(dir.join("client.pem")).unwrap();
    assert!(load_error(load()).contains("issue certificates with the cluster's CA"));
}

#[test]
fn missing_certificate_leads_to_those_with_names() {
    let certs = Certs::new("main");
    let authority = CertificateAuthority::open_or_create(certs.dir.path(), "main").unwrap();
    authority.issue(Role::Bookie, Some("b-2")).unwrap();
    authority.issue(Role::Bookie, Some("b-1")).unwrap();
    fs::remove_file(certs.dir.path().join("bookie.pem")).unwrap();
    let error = load_error(Identity::load(certs.dir.path(), Role::Bookie, None));
    assert!(error.contains("names: b-1, b-2; choose one with --identity b-1"), "{error}");

    authority.issue(Role::Client, Some("shop")).unwrap();
    fs::remove_file(certs.dir.path().join("client.pem")).unwrap();
    let error = load_error(Identity::load(certs.dir.path(), Role::Client, None));
    assert!(error.contains("names: shop; choose one with `identity` in the"), "{error}");
}

#[test]
fn certificate_out_of_its_time_is_explained_by_dates() {
    let certs = Certs::new("main");
    let load = || Identity::load(certs.dir.path(), Role::Client, None);
    certs.issue_for_years("client", 2020, 2021);
    let error = load_error(load());
    assert!(
        error.ends_with("client.pem: the certificate expired on 2021-01-01: renew it"),
        "{error}"
    );
    certs.issue_for_years("client", 3000, 3001);
    let error = load_error(load());
    assert!(error.contains("is not valid before 3000-01-01, and this machine's clock"), "{error}");
    certs.issue_for_years("client", 2020, 3000);
    // 3000-01-01T00:00:00
    assert_eq!(load().unwrap().ends_at_ms(), 32_503_680_000_000);
}

#[test]
fn identity_is_made_from_pem_in_memory() {
    let certs = Certs::new("main");
    let files = ["ca.pem", "client.pem", "client.key"];
    let [authority, certificate, key] =
        &files.map(|file| fs::read(certs.dir.path().join(file)).unwrap());
    let identity = Identity::from_bytes(authority, certificate, key).unwrap();
    assert_eq!(identity.name().to_string(), "client.client.main.inkfast");

    let der = PrivateKeyDer::from_pem_slice(key).unwrap();
    let mistakes: [([&[u8]; 3], &str); 5] = [
        ([certificate, certificate, key], "check that the CA certificate belongs to"),
        ([&[], certificate, key], "the CA certificate: no PEM"),
        ([authority, key, key], "cannot use the certificate: "),
        ([authority, certificate, b"no key"], "cannot use the key: "),
        ([authority, certificate, der.secret_der()], "convert it from DER"),
    ];
    for ([authority, certificate, key], expected) in mistakes {
        let error = load_error(Identity::from_bytes(authority, certificate, key));
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

/// Returns whether a text has six consecutive characters of a key's body, as they are or as byte values.
fn quotes_key(text: &str, body: &str) -> bool {
    body.as_bytes().windows(6).any(|part| {
        let values = format!("{part:?}");
        text.contains(str::from_utf8(part).unwrap())
            || text.contains(values.trim_matches(['[', ']']))
    })
}

#[test]
fn no_error_quotes_a_malformed_key() {
    let certs = Certs::new("main");
    let dir = certs.dir.path();
    let key = fs::read_to_string(dir.join("client.key")).unwrap();
    let [begin, body, end] = key.lines().collect::<Vec<_>>()[..] else { panic!("three lines") };
    let malformed = [
        format!("{begin} {body} {end}\n"),
        format!("{begin}\\n{body}\\n{end}\\n"),
        format!("{begin}{body}\n{end}\n"),
        format!("{begin}\n{body}\n"),
        format!("{begin}\n{body}\n\n{body}\n{end}\n"),
        format!("{begin}\n{body}\n-----END {body}-----\n"),
        format!("{begin}\n!{body}\n{end}\n"),
    ];
    // A key can also be copied to a certificate's file, by mistake or as part of a bundle.
    for file in ["client.key", "client.pem", "ca.key", "ca.pem"] {
        let good = fs::read(dir.join(file)).unwrap();
        for text in &malformed {
            fs::write(dir.join(file), text).unwrap();
            let errors = [
                Identity::load(dir, Role::Client, None).err(),
                CertificateAuthority::open(dir).err(),
            ];
            let shown = format!("{errors:?} {:?}", StoredCertificate::list(dir));
            assert!(!quotes_key(&shown, body), "{file}: {shown}");
        }
        fs::write(dir.join(file), good).unwrap();
    }
    fs::write(dir.join("client.key"), &malformed[1]).unwrap();
    let error = load_error(Identity::load(dir, Role::Client, None));
    assert!(error.contains("client.key: "), "{error}");
}
