//! `inkfast configure`: the certificates and the configuration files of a cluster.
//!
//! ```text
//! client.toml       the operator's configuration, whose `metastore` says which machines are members
//! certs/            the CA, and all certificates
//! machines/NAME/    all that belongs in /etc/inkfast on one machine
//! ```
//!
//! These files are the only state. The command writes a missing one, and in an existing one changes only the keys that it
//! is responsible for. So it is safe to repeat, and an operator's own settings and comments stay.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use inkfast_metastore_server::MEMBERS_MAX;
use inkfast_wire::{CertificateAuthority, Role, StoredCertificate};

use super::certs::{ValidityArgs, open_authority};
use crate::config;
use crate::error::CommandError;
use crate::output::{note, print_line, table};

use files::{ConfigFile, copy_for_daemon};
use machine::{ARCHIVER, Machine};

mod files;
mod machine;

/// How many of the first machines are members, if there are that many. Two members would fail with either.
const DEFAULT_MEMBERS: usize = 3;

#[derive(clap::Args)]
pub(crate) struct ConfigureArgs {
    /// The host names or IP addresses of machines. Each runs a bookie
    ///
    /// Daemons and clients reach the machines at these addresses.
    #[arg(value_name = "MACHINE", value_parser = Machine::parse)]
    machines: Vec<Machine>,
    /// The directory of the files, created if it is missing
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// The cluster name [default: that of the existing CA, or `inkfast`]
    ///
    /// Servers reject certificates of other clusters.
    #[arg(long)]
    cluster: Option<String>,
    /// These machines also run a metastore member
    ///
    /// Without this option, the first three machines of a new cluster do.
    #[arg(long, requires = "machines")]
    member: bool,
    /// These machines also run an archiver, as the client `archiver`
    #[arg(long, requires = "machines")]
    archiver: bool,
    /// The rack of these machines [default: each machine is a rack]
    #[arg(long, value_name = "NAME", requires = "machines")]
    rack: Option<String>,
    /// Removes these machines from the files, after their daemons have left the cluster
    #[arg(long, requires = "machines", conflicts_with_all = ["member", "archiver", "rack"])]
    remove: bool,
    /// The directory for backups [default: /var/lib/inkfast/backups]
    ///
    /// All members write their hourly backups to this directory, whose group may then read them. The unit allows
    /// /mnt/backups.
    #[arg(long, value_name = "DIR")]
    backup_dir: Option<PathBuf>,
    /// The daemons of these machines listen on IPv6 too
    #[arg(long, requires = "machines")]
    ipv6: bool,
    /// Renews all certificates, with new keys
    #[arg(long)]
    renew: bool,
    #[command(flatten)]
    validity: ValidityArgs,
}

impl ConfigureArgs {
    pub(crate) fn run(self) -> Result<(), CommandError> {
        let rack = super::rack(self.rack.as_deref())?;
        if self.backup_dir.as_ref().is_some_and(|dir| dir.is_relative()) {
            let why = "--backup-dir is a directory on the machines: pass an absolute path";
            return Err(CommandError::Usage(why.to_owned()));
        }
        let mut client = ConfigFile::open(self.dir.join("client.toml"))?;
        let members = self.members(&client)?;
        let certs = self.dir.join(client.text("certs").unwrap_or("certs"));
        let is_new = !client.exists();
        self.check_same_cluster(&certs)?;
        self.issue_certificates(&certs, !is_new)?;

        // The operator's file comes first, so that a repetition after a failure finds the same members.
        client.set_list("metastore", &members);
        if !client.exists() {
            client.set("certs", "certs");
        }
        client.save()?;

        // The keys in this directory are readable by their group, so that the daemons can read their copies.
        let root = self.dir.join("machines");
        let created = fs::create_dir_all(&root)
            .and_then(|()| fs::set_permissions(&root, Permissions::from_mode(0o700)));
        created.map_err(|error| CommandError::unwritable(&root, &error))?;
        let backup_dir = self.backup_dir.clone().or(shared_backup_dir(&root)?);
        for machine in &self.machines {
            if self.remove {
                machine.remove(&root)?;
            } else {
                let is_member = members.contains(&machine.member_address());
                machine.add(&root, &self, (is_member, rack.as_deref()), backup_dir.as_deref())?;
            }
        }

        let mut rows = Vec::new();
        for machine in Machine::list(&root)? {
            let daemons = machine.update(&root, &members, self.backup_dir.as_deref())?;
            let dir = machine.dir(&root);
            copy_for_daemon(&certs, &dir, "ca.pem")?;
            for daemon in &daemons {
                copy_for_daemon(&certs, &dir, &format!("{}.key", daemon.certificate))?;
                copy_for_daemon(&certs, &dir, &format!("{}.pem", daemon.certificate))?;
            }
            let names = Vec::from_iter(daemons.iter().map(|daemon| daemon.name));
            rows.push([machine.to_string(), names.join(", "), dir.display().to_string()]);
        }
        let dir = std::path::absolute(&self.dir).unwrap_or_else(|_| self.dir.clone());
        let what = if is_new { "created a new cluster" } else { "updated the existing cluster" };
        print_line(format_args!("{what} in {}", dir.display()))?;
        print_line(table(["MACHINE", "DAEMONS", "FILES FOR /etc/inkfast"], 0, &rows))?;
        if members.len() == 1 && rows.len() > 1 {
            note(format_args!(
                "warning: the cluster fails with its only member, {}: name two more machines with --member",
                members[0]
            ));
        } else if members.len().is_multiple_of(2) {
            note(format_args!(
                "warning: {} members tolerate no more failures than {}: run an odd number",
                members.len(),
                members.len() - 1
            ));
        }
        Ok(())
    }

    /// Fails if the environment names the configuration of a cluster that has another CA than the one in `certs`. The
    /// operator has then probably forgotten to enter that cluster's directory.
    fn check_same_cluster(&self, certs: &Path) -> Result<(), CommandError> {
        let Some(named) = config::path(None).filter(|named| named.exists()) else { return Ok(()) };
        let named_dir = named.parent().unwrap_or(&named);
        let named_certs =
            named_dir.join(ConfigFile::open(named.clone())?.text("certs").unwrap_or("certs"));
        let [own, other] = [certs, &named_certs].map(|certs| fs::read(certs.join("ca.pem")).ok());
        if own.is_some() && own == other {
            return Ok(());
        }
        Err(CommandError::Usage(format!(
            "INKFAST_CONFIG names {}, but {} is not the directory of that cluster: to change it, pass its --dir; for \
             another cluster, unset the variable",
            named.display(),
            self.dir.display()
        )))
    }

    /// Returns the addresses of the members, with the changes that the arguments ask for.
    fn members(&self, client: &ConfigFile) -> Result<Vec<String>, CommandError> {
        let mut members = client.list("metastore");
        let named = Vec::from_iter(self.machines.iter().map(Machine::member_address));
        if let Some(index) = (1..named.len()).find(|index| named[..*index].contains(&named[*index]))
        {
            return Err(CommandError::Usage(format!("{} is named twice", self.machines[index])));
        }

        let root = self.dir.join("machines");
        if members.is_empty() && root.exists() && !Machine::list(&root)?.is_empty() {
            return Err(CommandError::Usage(format!(
                "{} has the machines of a cluster, but client.toml beside it is missing or lists no member: put it back, \
                 or pass another --dir for a new cluster",
                root.display()
            )));
        }

        if self.remove {
            if let Some(unknown) = self.machines.iter().find(|it| !it.dir(&root).exists()) {
                let why = format!("{} has no machine {unknown}", root.display());
                return Err(CommandError::Usage(why));
            }
            members.retain(|member| !named.contains(member));
        } else if self.member {
            let added = Vec::from_iter(named.into_iter().filter(|it| !members.contains(it)));
            members.extend(added);
        } else if members.is_empty() {
            let count = if named.len() >= DEFAULT_MEMBERS { DEFAULT_MEMBERS } else { 1 };
            members = named.into_iter().take(count).collect();
        }

        if members.len() > MEMBERS_MAX && !self.remove {
            return Err(CommandError::Usage(format!(
                "the metastore would have {} members, and the limit is {MEMBERS_MAX}: run three or five",
                members.len()
            )));
        }
        if !members.is_empty() {
            return Ok(members);
        }
        Err(CommandError::Usage(if self.remove {
            "the cluster would have no member: add another one first".to_owned()
        } else {
            format!(
                "{} has no cluster yet: name its machines, as in `inkfast configure n1 n2 n3`, or pass --dir",
                self.dir.display()
            )
        }))
    }

    fn issue_certificates(&self, certs: &Path, has_cluster: bool) -> Result<(), CommandError> {
        // A new CA would cut the new files off from the running cluster.
        if has_cluster {
            CertificateAuthority::open(certs)?;
        }
        let authority = self.validity.apply(open_authority(certs, self.cluster.as_deref())?);
        if self.renew {
            for StoredCertificate { role, name, .. } in StoredCertificate::list(certs)? {
                // The certificates without a role are those of CAs.
                if let Some(role) = role {
                    authority.renew(role, name.as_deref())?;
                }
            }
        }

        for role in Role::ALL {
            authority.issue(role, None)?;
        }
        if self.archiver {
            authority.issue(Role::Client, Some(ARCHIVER))?;
        }
        Ok(())
    }
}

/// Returns the directory that an earlier `--backup-dir` has given the members, which a new member gets too.
fn shared_backup_dir(root: &Path) -> Result<Option<PathBuf>, CommandError> {
    for machine in Machine::list(root)? {
        let member = ConfigFile::open(machine.dir(root).join("metastore.toml"))?;
        if member.is_true("backup_group_readable") {
            return Ok(member.text("backup_dir").map(PathBuf::from));
        }
    }
    Ok(None)
}

/// Returns the names in a directory, in order.
fn names_in(dir: &Path) -> Result<Vec<String>, CommandError> {
    let unreadable =
        |error| CommandError::Failed(format!("cannot read {}: {error}", dir.display()));
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(unreadable)? {
        names.push(entry.map_err(unreadable)?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}
