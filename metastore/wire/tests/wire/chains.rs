//! Which certificates a process loads, when they warn, and how they are listed.

use std::{
    fs,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use inkfast_wire::{CertificateState, Identity, Role, Signer, StoredCertificate};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use tempfile::TempDir;

use crate::support::{Certs, assert_answers, openssl, remote, start};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
const SERVER_NAMES: [&str; 2] = ["metastore.main.inkfast", "metastore.metastore.main.inkfast"];

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() * 1000
}

fn listed(certs: &Certs, file: &str) -> StoredCertificate {
    let list = StoredCertificate::list(certs.dir.path()).unwrap();
    list.into_iter().find(|it| it.file == file).unwrap()
}

/// Checks that a starting metastore and the list both name the cause.
fn assert_rejected(certs: &Certs, cause: &str) {
    let error = Identity::load(certs.dir.path(), Role::Metastore, None).unwrap_err().to_string();
    assert!(error.contains(cause), "{cause}: {error}");
    let warning = listed(certs, "metastore.pem").warning.unwrap_or_default();
    assert!(warning.contains(cause), "{cause}: {warning}");
}

#[test]
fn a_key_file_that_is_too_large_is_rejected() {
    let certs = Certs::new("main");
    fs::write(certs.dir.path().join("metastore.key"), vec![b'\n'; 8 << 20]).unwrap();
    assert_rejected(&certs, "large");
}

#[tokio::test]
async fn a_server_keeps_its_certificate_if_peers_would_reject_the_new_one() {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let identity = certs.identity(Role::Metastore);
    let good = identity.certificate_state();
    let without_role = ["metastore.example.com", SERVER_NAMES[1]];
    for (names, usages, cause) in [
        (SERVER_NAMES, vec![ClientAuth], "lacks the extended key usage serverAuth"),
        (SERVER_NAMES, vec![ServerAuth], "lacks the extended key usage clientAuth"),
        (without_role, vec![ClientAuth, ServerAuth], "lacks the DNS name metastore.main.inkfast"),
    ] {
        certs.issue("metastore", names, |params| params.extended_key_usages = usages);
        assert_answers(&remote(&certs.client(), &address)).await;
        assert_rejected(&certs, cause);
        assert_eq!(listed(&certs, "metastore.pem").signer, Signer::Current);
        let state = identity.certificate_state();
        assert_eq!(state.ends_at_ms, good.ends_at_ms);
        let [warning] = &state.warnings(now_ms())[..] else { panic!("{state:?}") };
        assert!(warning.starts_with("was not reloaded") && warning.contains(cause), "{warning}");
    }
    certs.issue_for_years("metastore", 2020, 3000);
    let state = identity.certificate_state();
    assert!(state.rejected.is_none() && state.ends_at_ms > good.ends_at_ms, "{state:?}");
}

#[test]
fn a_rejection_ends_when_the_files_in_use_are_back() {
    let certs = Certs::new("main");
    let identity = certs.identity(Role::Bookie);
    let [key, moved] = ["bookie.key", "moved"].map(|file| certs.dir.path().join(file));
    fs::rename(&key, &moved).unwrap();
    assert!(identity.certificate_state().rejected.unwrap().contains("bookie.key"));
    // The directory of an operator need not have the keys.
    assert_eq!(listed(&certs, "bookie.pem").warning, None);
    fs::rename(&moved, &key).unwrap();
    assert_eq!(identity.certificate_state().rejected, None);
}

#[tokio::test]
async fn clients_and_admins_need_neither_server_auth_nor_the_name_of_their_role() {
    let certs = Certs::new("main");
    for role in [Role::Client, Role::Admin] {
        let name = format!("shop.{role}.main.inkfast");
        certs.issue(&role.to_string(), [&name, "shop.example.com"], |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        });
        assert_eq!(certs.identity(role).name().to_string(), name);
        let listed = listed(&certs, &format!("{role}.pem"));
        assert_eq!((listed.subject, listed.warning), (name, None));
    }
    let (_server, address) = start(&certs).await;
    assert_answers(&remote(&certs.client(), &address)).await;
}

/// Creates a root, an intermediate CA and a metastore's certificate. The last two are valid from
/// some days before `now_ms` to some days after it. The file also has an expired CA and the root.
fn chain(now_ms: u64, intermediate: (u64, i64), own: (u64, i64)) -> Certs {
    let issue = |name: &str, (before, after): (u64, i64), issuer: Option<&Issuer<'_, KeyPair>>| {
        let mut params = CertificateParams::default();
        if name == "own" {
            params = CertificateParams::new(SERVER_NAMES.map(str::to_owned)).unwrap();
        } else {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        params.distinguished_name.push(DnType::CommonName, name);
        let day = |day: u64| {
            rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(day * DAY_MS + now_ms % DAY_MS)
        };
        params.not_before = day(now_ms / DAY_MS - before);
        params.not_after = day((now_ms / DAY_MS).strict_add_signed(after));
        let key = KeyPair::generate().unwrap();
        let signed = match issuer {
            Some(issuer) => params.signed_by(&key, issuer),
            None => params.self_signed(&key),
        };
        (signed.unwrap().pem(), key.serialize_pem(), Issuer::new(params, key))
    };
    let (root, _, root_issuer) = issue("Root", (1, 2), None);
    let (unused, ..) = issue("Unused", (900, -800), Some(&root_issuer));
    let (intermediate, _, issuer) = issue("Issuing", intermediate, Some(&root_issuer));
    let (own, key, _) = issue("own", own, Some(&issuer));
    let dir = TempDir::new().unwrap();
    let chain = [own, unused, intermediate, root.clone()].concat();
    for (file, content) in [("ca.pem", root), ("metastore.pem", chain), ("metastore.key", key)] {
        fs::write(dir.path().join(file), content).unwrap();
    }
    Certs { dir }
}

#[test]
fn renewal_is_due_in_the_last_third_of_any_certificate_on_the_path_and_at_most_30_days() {
    let now = now_ms();
    let intermediate_is_due = "depends on the intermediate CA \"Issuing\", which expires on";
    for (intermediate, own, ends_in, due_before, warning) in [
        ((100, 900), (1, 365), 365, 30, None),
        ((100, 900), (1, 8), 8, 3, None),
        ((100, 900), (7, 2), 2, 3, Some("expires on")),
        ((100, 10), (1, 365), 10, 30, Some(intermediate_is_due)),
        // The certificate expires first, but the intermediate CA is due first.
        ((100, 35), (1, 11), 11, 6, None),
        // The certificate is dated back to before its intermediate CA.
        ((1, 900), (5, 365), 365, 30, None),
    ] {
        let certs = chain(now, intermediate, own);
        let ends_at_ms = now + ends_in * DAY_MS;
        let renew_at_ms = Some(ends_at_ms - due_before * DAY_MS);
        let state = certs.identity(Role::Metastore).certificate_state();
        assert_eq!(state, CertificateState { ends_at_ms, renew_at_ms, rejected: None });
        let listed = listed(&certs, "metastore.pem");
        assert_eq!((listed.ends_at_ms, listed.signer), (ends_at_ms, Signer::Current));
        // Without the date and the advice.
        let start = listed.warning.as_deref().map(|it| &it[..it.find(" on 2").unwrap() + 3]);
        assert_eq!(start, warning, "{intermediate:?} {own:?}");
    }
}

#[test]
fn an_expired_intermediate_is_named() {
    let certs = chain(now_ms(), (100, -1), (200, 365));
    assert_rejected(&certs, "depends on the intermediate CA \"Issuing\", which expired on");
    assert_eq!(listed(&certs, "metastore.pem").signer, Signer::Current);
}

#[test]
fn a_state_warns_from_its_renewal_time_or_else_30_days_before_the_expiry() {
    // 2026-12-31T23:59:59
    let ends_at_ms = 1_798_761_599_000;
    for (renew_at_ms, days) in [(Some(ends_at_ms - 2 * DAY_MS), 2), (None, 30)] {
        let state = CertificateState { ends_at_ms, renew_at_ms, rejected: None };
        assert_eq!(state.warnings(ends_at_ms - days * DAY_MS - 1), [""; 0]);
        let due = state.warnings(ends_at_ms - days * DAY_MS).concat();
        assert!(due.starts_with("expires on 2026-12-31: renew it with `inkfast certs renew`"));
        assert!(!state.is_expired(ends_at_ms) && state.is_expired(ends_at_ms + 1));
        assert!(state.warnings(ends_at_ms + 1).concat().starts_with("expired on 2026-12-31"));
    }
    let warning = |ends_at_ms| inkfast_wire::certificate_warning(ends_at_ms).is_some();
    let ends = [now_ms() + 29 * DAY_MS, now_ms() + 31 * DAY_MS, u64::MAX];
    assert_eq!(ends.map(warning), [true, false, false]);
}

/// Lets OpenSSL create a CA and a metastore's certificate. Returns none if there is no OpenSSL.
fn of_openssl(ca_key: &str, digest: &str, key: &str) -> Option<Certs> {
    let dir = TempDir::new().unwrap();
    let [role, name] = SERVER_NAMES;
    let commands = [
        // Without extensions, OpenSSL before 3.2 creates a certificate of X.509 version 1.
        format!(
            "req -new -newkey {ca_key} -noenc -keyout company.key -out ca.csr -subj /CN=Company"
        ),
        "x509 -req -in ca.csr -signkey company.key -days 900 -out ca.pem".to_owned(),
        format!(
            "req -new -newkey {key} -keyout metastore.key -out own.csr -subj /CN=m \
             -addext subjectAltName=DNS:{role},DNS:{name},DNS:m.example.com"
        ),
        format!(
            "x509 -req -in own.csr -copy_extensions copy -CA ca.pem -CAkey company.key -days 365 \
             {digest} -out metastore.pem"
        ),
    ];
    commands.iter().all(|command| openssl(dir.path(), command)).then_some(Certs { dir })
}

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P384: &str = "ec -pkeyopt ec_paramgen_curve:P-384";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";

#[test]
fn unsupported_algorithms_and_encrypted_keys_are_named() {
    let plain = |key: &str| format!("{key} -noenc");
    for (ca_key, digest, key, cause) in [
        (P256, "-sha256", plain(P521), "has an unsupported key (ECDSA P-521)"),
        (P256, "-sha256", plain("ed448"), "has an unsupported key (Ed448)"),
        (P256, "-sha256", plain("rsa:1024"), "has an unsupported key (RSA of 1024 bits)"),
        (P521, "-sha256", plain(P256), "\"Company\", which has an unsupported key (ECDSA P-521)"),
        ("rsa:1024", "-sha256", plain(P256), "which has an unsupported key (RSA of 1024 bits)"),
        (P256, "-sha512", plain(P256), "unsupported signature (ECDSA with SHA-512)"),
        (P256, "-sha256", format!("{P256} -passout pass:secret"), "the key is encrypted"),
    ] {
        let Some(certs) = of_openssl(ca_key, digest, &key) else { return };
        assert_rejected(&certs, cause);
    }
}

#[test]
fn a_root_of_version_1_and_a_further_dns_name_are_listed_as_they_are_loaded() {
    for (ca_key, digest, key) in [(P384, "-sha384", "rsa:2048"), ("rsa:2048", "-sha512", P384)] {
        let Some(certs) = of_openssl(ca_key, digest, &format!("{key} -noenc")) else { return };
        assert_eq!(certs.identity(Role::Metastore).name().to_string(), SERVER_NAMES[1]);
        let list = StoredCertificate::list(certs.dir.path()).unwrap();
        let list: Vec<_> = list.iter().map(|it| (&*it.subject, it.signer, &it.warning)).collect();
        assert_eq!(list, ["Company", SERVER_NAMES[1]].map(|name| (name, Signer::Current, &None)));
    }
}
