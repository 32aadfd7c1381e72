//! Certificates as JSON and as text.

use std::fmt;
use std::path::Path;

use inkfast_wire::{PeerName, Signer, StoredCertificate};
use serde::Serialize;

use crate::output::{date, or_dash, table};

#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct CertificatesView(Vec<CertificateView>);

/// A certificate. The field names are part of the JSON output.
#[derive(Serialize)]
struct CertificateView {
    file: String,
    /// `authority` for the certificates in `ca.pem`.
    role: String,
    /// The name of the process. Null for a CA.
    name: Option<String>,
    /// Null for a CA that does not name a cluster, such as a corporate CA.
    cluster: Option<String>,
    issuer: String,
    /// The CA in `ca.pem` that signed it: `current`, `previous` during a rotation, or `unknown`.
    signer: &'static str,
    ends_at_ms: u64,
    /// Null unless the certificate needs attention.
    warning: Option<String>,
}

impl CertificatesView {
    pub(crate) fn new(certificates: &[StoredCertificate]) -> Self {
        Self(certificates.iter().map(CertificateView::new).collect())
    }

    pub(crate) fn problems(&self, dir: &Path) -> Vec<String> {
        let problem = |it: &CertificateView| {
            let warning = it.warning.as_ref()?;
            Some(format!("the certificate {} {warning}", dir.join(&it.file).display()))
        };
        self.0.iter().filter_map(problem).collect()
    }
}

impl CertificateView {
    fn new(certificate: &StoredCertificate) -> Self {
        let StoredCertificate { file, role, subject, issuer, signer, ends_at_ms, warning, .. } =
            certificate;
        // The subject is NAME.ROLE.CLUSTER.inkfast for a process, and ca.CLUSTER.inkfast for a cluster's own CA.
        let peer = subject.parse::<PeerName>().ok();
        let cluster_of_ca = subject.strip_prefix("ca.").and_then(|it| it.strip_suffix(".inkfast"));
        // The role in the subject takes precedence over the one in the file name.
        let role = peer.as_ref().map(|peer| peer.role).or(*role);
        let cluster = peer.as_ref().map(|peer| peer.cluster.as_str()).or(cluster_of_ca);
        Self {
            file: file.clone(),
            role: role.map_or_else(|| "authority".to_owned(), |role| role.to_string()),
            cluster: cluster.map(str::to_owned),
            name: peer.map(|peer| peer.name),
            issuer: issuer.clone(),
            signer: match signer {
                Signer::Current => "current",
                Signer::Previous => "previous",
                Signer::Unknown => "unknown",
            },
            ends_at_ms: *ends_at_ms,
            warning: warning.clone(),
        }
    }
}

impl fmt::Display for CertificatesView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cell = |value: &Option<String>| or_dash(value.as_ref());
        let rows = self.0.iter().map(|certificate| {
            let issuer = match certificate.signer {
                "current" => certificate.issuer.clone(),
                signer => format!("{} ({signer})", certificate.issuer),
            };
            let expires_at = date(certificate.ends_at_ms);
            // The time of day, which follows the space, is left out.
            let last_day = expires_at.split(' ').next().unwrap_or(&expires_at).to_owned();
            [
                certificate.file.clone(),
                certificate.role.clone(),
                cell(&certificate.name),
                cell(&certificate.cluster),
                last_day,
                issuer,
            ]
        });
        let heads = ["FILE", "ROLE", "NAME", "CLUSTER", "ENDS", "ISSUER"];
        f.write_str(&table(heads, 0, &rows.collect::<Vec<_>>()))
    }
}
