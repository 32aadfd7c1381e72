//! Certificates and authorities that change while endpoints use them.

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use inkfast_wire::{
    CertificateAuthority, Endpoint, Error, Identity, Net, Role, Signer, StoredCertificate,
};
use tempfile::TempDir;

use crate::support::{CLIENT, CLUSTER, Certs, assert_answers, openssl, remote, start};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn ends_in_days(identity: &Identity) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    (Duration::from_millis(identity.ends_at_ms()) - now + DAY / 2).as_secs() / DAY.as_secs()
}

/// Returns a client with the files of a directory, as a new process would have.
fn client_of(dir: &Path) -> Endpoint {
    let identity = Identity::load(dir, Role::Client, None).unwrap();
    Endpoint::client(&Net::Os, &identity, CLIENT, Some(CLUSTER)).unwrap()
}

#[tokio::test]
async fn both_sides_use_renewed_certificates_and_keep_their_connections() {
    let certs = Certs::new("main");
    let (server, address) = start(&certs).await;
    let client = certs.client();
    let existing = remote(&client, &address);
    assert_answers(&existing).await;
    let before = existing.connection().await.unwrap();

    // Neither side accepts a certificate of the old authority once both have the new one.
    let new = Certs::new("main");
    for file in fs::read_dir(new.dir.path()).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), certs.dir.path().join(file.file_name())).unwrap();
    }
    let renewed = client_of(new.dir.path());
    for remote in [remote(&renewed, &address), remote(&client, &address), existing] {
        assert_answers(&remote).await;
    }
    assert!(!before.is_closed());
    assert_eq!(server.certificate_ends_at_ms(), new.identity(Role::Metastore).ends_at_ms());
}

#[tokio::test]
async fn an_authority_is_replaced_without_a_refusal() {
    let certs = Certs::new("main");
    let dir = certs.dir.path();
    let (_server, address) = start(&certs).await;
    let client = certs.client();
    let old_files = TempDir::new().unwrap();
    let copy = |file: &str| fs::copy(dir.join(file), old_files.path().join(file)).unwrap();
    let _ = ["ca.pem", "client.pem", "client.key"].map(copy);

    assert!(CertificateAuthority::begin_rotation(dir).unwrap());
    assert!(!CertificateAuthority::begin_rotation(dir).unwrap());
    copy("ca.pem");
    let error = CertificateAuthority::finish_rotation(dir).unwrap_err().to_string();
    assert!(error.contains("renew the certificates first"), "{error}");
    // Another machine has the new authority, and still its old certificate.
    let old = client_of(old_files.path());
    for client in [&client, &old] {
        assert_answers(&remote(client, &address)).await;
    }

    let authority = CertificateAuthority::open(dir).unwrap();
    Role::ALL.into_iter().try_for_each(|role| authority.renew(role, None)).unwrap();
    for client in [&client, &old, &client_of(dir), &client_of(old_files.path())] {
        assert_answers(&remote(client, &address)).await;
    }

    assert!(CertificateAuthority::finish_rotation(dir).unwrap());
    assert!(!CertificateAuthority::finish_rotation(dir).unwrap());
    for client in [&client, &client_of(dir)] {
        assert_answers(&remote(client, &address)).await;
    }
    let refused = remote(&old, &address).connection().await;
    let Err(Error::Refused { why, .. }) = refused else { panic!("{refused:?}") };
    assert_eq!(why, "our certificate was not issued by a CA in the peer's ca.pem");
}

#[test]
fn files_that_do_not_belong_together_are_not_used() {
    let dir = TempDir::new().unwrap();
    let file = |name: &str| dir.path().join(name);
    let authority = CertificateAuthority::open_or_create(dir.path(), "main").unwrap();
    authority.issue(Role::Client, None).unwrap();
    let identity = Identity::load(dir.path(), Role::Client, None).unwrap();
    assert_eq!(ends_in_days(&identity), 3650);

    // The files arrive one after the other, and the certificate in two parts.
    let [old, old_key] = ["client.pem", "client.key"].map(|name| fs::read(file(name)).unwrap());
    authority.with_validity(100 * DAY).renew(Role::Client, None).unwrap();
    let [new, key] = ["client.pem", "client.key"].map(|name| fs::read(file(name)).unwrap());
    fs::write(file("client.key"), &old_key).unwrap();
    assert_eq!(ends_in_days(&identity), 3650);
    fs::write(file("client.pem"), &new[..new.len() / 2]).unwrap();
    assert_eq!(ends_in_days(&identity), 3650);
    fs::remove_file(file("client.pem")).unwrap();
    fs::write(file("client.key"), &key).unwrap();
    assert_eq!(ends_in_days(&identity), 3650);
    fs::write(file("client.pem"), &new).unwrap();
    assert_eq!(ends_in_days(&identity), 100);

    // Certificates with another name, or from an unknown authority, are refused as well.
    let other = TempDir::new().unwrap();
    let others = CertificateAuthority::open_or_create(other.path(), "main").unwrap();
    others.issue(Role::Client, None).unwrap();
    let authority = CertificateAuthority::open(dir.path()).unwrap();
    authority.issue(Role::Client, Some("named")).unwrap();
    for (from, stem) in [(&other, "client"), (&dir, "client-named")] {
        for extension in ["pem", "key"] {
            let from = from.path().join(format!("{stem}.{extension}"));
            fs::copy(from, file(&format!("client.{extension}"))).unwrap();
        }
        assert_eq!(ends_in_days(&identity), 100);
    }
    fs::write(file("client.pem"), &old).unwrap();
    fs::write(file("client.key"), &old_key).unwrap();
    assert_eq!(ends_in_days(&identity), 3650);
}

#[test]
fn a_rotation_continues_after_a_crash_between_its_files() {
    let certs = Certs::new("main");
    let dir = certs.dir.path();
    let old_key = fs::read(dir.join("ca.key")).unwrap();
    CertificateAuthority::begin_rotation(dir).unwrap();
    fs::write(dir.join("ca.key"), old_key).unwrap();
    // The old authority still signs.
    CertificateAuthority::open(dir).unwrap().renew(Role::Client, None).unwrap();
    certs.identity(Role::Client);
    assert!(CertificateAuthority::begin_rotation(dir).unwrap());
    CertificateAuthority::open(dir).unwrap().renew(Role::Client, None).unwrap();
    certs.identity(Role::Client);
}

#[test]
fn an_authority_without_its_key_is_replaced() {
    let certs = Certs::new("main");
    let dir = certs.dir.path();
    fs::remove_file(dir.join("ca.key")).unwrap();
    assert!(CertificateAuthority::begin_rotation(dir).unwrap());
    certs.identity(Role::Client);
    CertificateAuthority::open(dir).unwrap().renew(Role::Client, None).unwrap();
    certs.identity(Role::Client);
    certs.identity(Role::Bookie);
}

#[test]
fn openssl_reads_the_keys() {
    let certs = Certs::new("main");
    for key in ["ca.key", "client.key"] {
        if !openssl(certs.dir.path(), &format!("pkey -in {key} -noout")) {
            return;
        }
    }
}

/// The commands are those of the manual, for a new authority instead of that of a company.
#[tokio::test]
async fn certificates_of_openssl_are_accepted() {
    let dir = TempDir::new().unwrap();
    let run = |command: &str| openssl(dir.path(), command);
    if !run("req -x509 -newkey ed25519 -noenc -keyout company.key -out ca.pem -subj /CN=Company") {
        return;
    }
    for role in ["metastore", "client"] {
        let key = format!("-newkey ed25519 -noenc -keyout {role}.key");
        let names = format!("DNS:{role}.prod.inkfast,DNS:x1.{role}.prod.inkfast");
        run(&format!(
            "req -new {key} -out {role}.csr -subj /CN=x1 -addext subjectAltName={names} \
             -addext keyUsage=digitalSignature -addext extendedKeyUsage=clientAuth,serverAuth"
        ));
        run(&format!(
            "x509 -req -in {role}.csr -copy_extensions copy -CA ca.pem -CAkey company.key -days 365 \
             -out {role}.pem"
        ));
    }
    let certs = Certs { dir };
    let (_server, address) = start(&certs).await;
    let client = certs.client();
    assert_answers(&remote(&client, &address)).await;
    let list = StoredCertificate::list(certs.dir.path()).unwrap();
    let described = list.iter().map(|it| (&*it.subject, &*it.issuer, it.signer));
    assert_eq!(
        described.collect::<Vec<_>>(),
        [
            ("Company", "Company", Signer::Current),
            ("x1.client.prod.inkfast", "Company", Signer::Current),
            ("x1.metastore.prod.inkfast", "Company", Signer::Current),
        ]
    );
}
