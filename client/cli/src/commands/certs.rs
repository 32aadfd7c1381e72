//! `inkfast certs`: the certificates for mutual TLS.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use inkfast_text::shell::CommandLine;
use inkfast_wire::{CertificateAuthority, Role, StoredCertificate};

use super::checkup::fail_with;
use crate::error::CommandError;
use crate::output::{Output, print_line};

use view::CertificatesView;

mod view;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(clap::Subcommand)]
pub(crate) enum CertsCommand {
    /// Creates a certificate authority (CA) and a certificate for each role
    ///
    /// Existing files are kept, so you can add certificates later. Each machine needs ca.pem and
    /// its own .pem and .key files. Keep ca.key off the servers.
    ///
    /// The files have mode 0600. When you copy a key to Windows, restrict its ACL yourself: Inkfast neither sets nor
    /// checks permissions there.
    Create(CreateArgs),
    /// Lists the certificates in a directory, with their expiry dates
    ///
    /// Exits with 1 if a process would refuse to load a certificate, or if renewal is due: in the
    /// last third of a certificate's lifetime, at most 30 days.
    /// Intermediate certificates count too. A key is checked only if its file is readable.
    ///
    /// Keys: Ed25519, ECDSA P-256 or P-384, or RSA of 2048 to 4096 bits, for a CA up to 8192. P-521 and Ed448 are not
    /// supported.
    ///
    /// Signatures: Ed25519, ECDSA with SHA-256 or SHA-384, or RSA (PKCS #1 or PSS) with SHA-256, SHA-384 or SHA-512.
    /// PSS needs `rsa_pss_saltlen:digest`, and a key that is not restricted to PSS.
    ///
    /// Key files: PKCS #8, PKCS #1 or SEC 1, as PEM. DER, encrypted keys and PKCS #12 are not supported.
    ///
    /// PEM files are UTF-8, or UTF-16 with a byte order mark. A block that is incomplete or commented out is an error.
    /// Blocks such as TRUSTED CERTIFICATE are skipped with a warning.
    ///
    /// Names: exactly one DNS name NAME.ROLE.CLUSTER.inkfast, where ROLE is metastore, bookie, client or admin, and the
    /// extended key usage clientAuth. A metastore or a bookie also needs ROLE.CLUSTER.inkfast and serverAuth. Other DNS
    /// names are ignored.
    Show(ShowArgs),
    /// Renews certificates, with new keys
    ///
    /// Copy the new files to the machines that use them. Running processes use them for new
    /// connections, without a restart.
    /// The new certificates are valid for ten years, unless you pass --days again.
    Renew(RenewArgs),
    /// Rotates the CA in three steps, without downtime
    ///
    /// First, `rotate-ca` adds a new CA alongside the old one: copy ca.pem to all machines,
    /// including clients. Then `renew` issues certificates from the new CA: distribute them too.
    /// Finally, `rotate-ca --finish` removes the old CA: copy ca.pem again. Each command prints the
    /// next step, and is safe to repeat.
    RotateCa(RotateArgs),
}

#[derive(clap::Args)]
pub(crate) struct CreateArgs {
    /// The certificate directory, created if it is missing
    #[arg(long)]
    dir: PathBuf,
    /// Creates only the certificates of this role, such as `client` for an application [default: all roles, but
    /// `admin` only without --name]
    #[arg(long, value_parser = ["client", "bookie", "metastore", "admin"])]
    role: Option<String>,
    /// Creates one certificate per role for each name, as ROLE-NAME.pem and .key. Without this
    /// option, the files are ROLE.pem and .key
    #[arg(long, num_args = 1.., value_name = "NAME")]
    name: Vec<String>,
    /// The cluster name. Servers reject certificates of other clusters [default: that of the
    /// existing CA, or `inkfast`]
    #[arg(long)]
    cluster: Option<String>,
    #[command(flatten)]
    validity: ValidityArgs,
}

#[derive(clap::Args)]
pub(crate) struct ValidityArgs {
    /// The validity of new server and client certificates, in days. The CA is valid for ten years
    #[arg(long, value_name = "N", default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36500))]
    days: u32,
}

#[derive(clap::Args)]
pub(crate) struct ShowArgs {
    /// The certificate directory
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    #[command(flatten)]
    output: Output,
}

#[derive(clap::Args)]
pub(crate) struct RenewArgs {
    /// The certificate directory, which must contain ca.key
    #[arg(long)]
    dir: PathBuf,
    /// Renews only the certificates with these names [default: all]
    #[arg(long, num_args = 1.., value_name = "NAME")]
    name: Vec<String>,
    #[command(flatten)]
    validity: ValidityArgs,
}

#[derive(clap::Args)]
pub(crate) struct RotateArgs {
    /// The certificate directory, which must contain ca.key
    #[arg(long)]
    dir: PathBuf,
    /// Removes the old CA from ca.pem, once all certificates are renewed
    #[arg(long)]
    finish: bool,
}

impl CertsCommand {
    pub(crate) fn run(self) -> Result<(), CommandError> {
        match self {
            Self::Create(args) => create(args),
            Self::Show(args) => show(&args),
            Self::Renew(args) => renew(args),
            Self::RotateCa(args) => rotate(&args),
        }
    }
}

impl ValidityArgs {
    pub(super) fn apply(&self, authority: CertificateAuthority) -> CertificateAuthority {
        authority.with_validity(DAY * self.days)
    }
}

/// Opens the CA in a directory, or creates it. Fails if it belongs to another cluster than the given one.
pub(super) fn open_authority(
    dir: &Path,
    cluster: Option<&str>,
) -> Result<CertificateAuthority, CommandError> {
    Ok(match cluster {
        None if dir.join("ca.pem").exists() => CertificateAuthority::open(dir)?,
        None => CertificateAuthority::open_or_create(dir, "inkfast")?,
        Some(cluster) => CertificateAuthority::open_or_create(dir, cluster)?,
    })
}

/// Creates the CA and, for each name, one certificate per role. Without names, each role gets an unnamed certificate.
fn create(args: CreateArgs) -> Result<(), CommandError> {
    let CreateArgs { dir, role, name: names, cluster, validity } = args;
    let roles = match &role {
        Some(role) => vec![role.parse()?],
        // A name is that of a machine or an application, which must not get an admin's key by accident.
        None => {
            Role::ALL.into_iter().filter(|role| names.is_empty() || *role != Role::Admin).collect()
        }
    };
    let has_authority = dir.join("ca.pem").exists();
    let authority = validity.apply(open_authority(&dir, cluster.as_deref())?);

    let outcome = |existed| if existed { "kept" } else { "created" };
    print_line(format_args!(
        "CA of cluster {}: {}/ca.pem, {}",
        authority.cluster(),
        dir.display(),
        outcome(has_authority)
    ))?;

    let names: Vec<Option<&str>> = match &names[..] {
        [] => vec![None],
        names => names.iter().map(|name| Some(name.as_str())).collect(),
    };
    for name in names {
        for &role in &roles {
            let existed = dir.join(format!("{}.pem", stem(role, name))).exists();
            // This keeps a certificate that exists.
            authority.issue(role, name)?;
            print_certificate(&dir, role, name, outcome(existed))?;
        }
    }
    Ok(())
}

fn show(args: &ShowArgs) -> Result<(), CommandError> {
    let view = CertificatesView::new(&StoredCertificate::list(&args.dir)?);
    args.output.print(&view)?;
    fail_with(view.problems(&args.dir))
}

/// Renews the certificates with the given names, or all of them. CAs, which have no role, are not renewed.
fn renew(args: RenewArgs) -> Result<(), CommandError> {
    let RenewArgs { dir, name: names, validity } = args;
    let authority = validity.apply(CertificateAuthority::open(&dir)?);
    let certificates = StoredCertificate::list(&dir)?;
    let has_certificate =
        |name: &String| certificates.iter().any(|stored| stored.name.as_ref() == Some(name));
    if let Some(name) = names.iter().find(|name| !has_certificate(name)) {
        let dir = dir.display();
        let why = format!("{dir} has no certificate named {name}: run `certs create` first");
        return Err(CommandError::Failed(why));
    }

    for StoredCertificate { role, name, .. } in &certificates {
        let Some(role) = *role else { continue };
        let is_named = name.as_ref().is_some_and(|name| names.contains(name));
        if names.is_empty() || is_named {
            authority.renew(role, name.as_deref())?;
            print_certificate(&dir, role, name.as_deref(), "renewed")?;
        }
    }
    print_line("next: copy the new .pem and .key files to the machines that use them")?;

    // The certificates without a role are those of CAs.
    let is_rotating = certificates.iter().filter(|stored| stored.role.is_none()).count() > 1;
    if is_rotating && names.is_empty() {
        print_line(format_args!(
            "then, to finish the CA rotation: {command}",
            command =
                CommandLine::new("certs rotate-ca").option("--dir", dir.display()).flag("--finish")
        ))?;
    }
    Ok(())
}

/// Begins a CA rotation, or finishes it with `--finish`, and prints the next step. A repetition changes nothing.
fn rotate(args: &RotateArgs) -> Result<(), CommandError> {
    let dir = args.dir.display();
    let has_changed = if args.finish {
        CertificateAuthority::finish_rotation(&args.dir)?
    } else {
        CertificateAuthority::begin_rotation(&args.dir)?
    };

    let outcome = match (args.finish, has_changed) {
        (false, true) => "now contains both the old and the new CA",
        (false, false) => "already contains both the old and the new CA",
        (true, true) => "now contains only the new CA",
        (true, false) => "already contains only one CA",
    };
    print_line(format_args!("{dir}/ca.pem {outcome}"))?;
    print_line(format_args!("next: copy {dir}/ca.pem to all machines, including clients"))?;
    if !args.finish {
        print_line(format_args!(
            "then: {command}",
            command = CommandLine::new("certs renew").option("--dir", dir)
        ))?;
    }
    Ok(())
}

fn print_certificate(dir: &Path, role: Role, name: Option<&str>, outcome: &str) -> io::Result<()> {
    let dir = dir.display();
    let stem = stem(role, name);
    print_line(format_args!("{role} certificate: {dir}/{stem}.pem and .key, {outcome}"))
}

/// Returns a certificate's file name without the extension.
fn stem(role: Role, name: Option<&str>) -> String {
    name.map_or_else(|| role.to_string(), |name| format!("{role}-{name}"))
}
