//! One machine, and the configuration files of its daemons.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use super::files::ConfigFile;
use super::{ConfigureArgs, names_in};
use crate::error::CommandError;

/// The name in the archiver's certificate.
pub(super) const ARCHIVER: &str = "archiver";

/// The longest name that leaves room for a port in an address.
const NAME_BYTES_MAX: usize = 249;
const MEMBER_PORT: u16 = 7000;
const BOOKIE_PORT: u16 = 7001;
/// A daemon serves HTTP on its own port plus this.
const HTTP_OFFSET: u16 = 100;

const DAEMONS: [Daemon; 3] = [
    Daemon { name: "metastore", certificate: "metastore", members_key: "join" },
    Daemon { name: "bookie", certificate: "bookie", members_key: "metastore" },
    Daemon { name: ARCHIVER, certificate: "client-archiver", members_key: "metastore" },
];

/// A host name or an IP address.
#[derive(Clone)]
pub(super) struct Machine(String);

#[derive(Clone, Copy)]
pub(super) struct Daemon {
    /// The name of its configuration file, and of its unit after `inkfast-`.
    pub(super) name: &'static str,
    /// The name of its certificate's files.
    pub(super) certificate: &'static str,
    /// The key under which its configuration lists the members.
    members_key: &'static str,
}

impl Machine {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let is_valid = match text.parse::<IpAddr>() {
            Ok(address) => !address.to_canonical().is_unspecified(),
            // Resolvers take digits and dots for an address, and `0` for all addresses.
            Err(_) => {
                !text.chars().all(|it| it.is_ascii_digit() || it == '.')
                    && text.starts_with(|first: char| first.is_ascii_alphanumeric())
                    && text.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it))
            }
        };
        if !is_valid {
            let why = "expected one host name or IP address, without a user or a port; separate machines by spaces";
            return Err(why.to_owned());
        }
        if text.len() > NAME_BYTES_MAX {
            return Err(format!(
                "the name has {} bytes, and the limit is {NAME_BYTES_MAX}",
                text.len()
            ));
        }
        Ok(Self(text.to_ascii_lowercase()))
    }

    /// Returns the machines that have a directory.
    pub(super) fn list(root: &Path) -> Result<Vec<Self>, CommandError> {
        let names = names_in(root)?.into_iter();
        Ok(names
            .filter(|name| !name.starts_with('.') && root.join(name).is_dir())
            .map(Self)
            .collect())
    }

    pub(super) fn dir(&self, root: &Path) -> PathBuf {
        root.join(&self.0)
    }

    pub(super) fn member_address(&self) -> String {
        self.address(MEMBER_PORT)
    }

    /// Writes the files that the machine lacks, and applies the options for machines to all of them.
    pub(super) fn add(
        &self,
        root: &Path,
        args: &ConfigureArgs,
        (is_member, rack): (bool, Option<&str>),
        shared_backup_dir: Option<&Path>,
    ) -> Result<(), CommandError> {
        let dir = self.dir(root);
        fs::create_dir_all(&dir).map_err(|error| CommandError::unwritable(&dir, &error))?;

        let mut bookie = ConfigFile::open(dir.join("bookie.toml"))?;
        // All daemons of a machine have the same rack.
        let rack = rack.or_else(|| bookie.text("rack")).unwrap_or(&self.0).to_owned();
        let has_ipv6 = args.ipv6
            || self.0.contains(':')
            || bookie.text("listen").is_some_and(|listen| listen.starts_with('['));
        let configure_server = |file: &mut ConfigFile, name: &str, port: u16| {
            if !file.exists() {
                file.set("dir", format!("/var/lib/inkfast/{name}"));
                file.set("certs", ".");
            }
            if !file.exists() || args.ipv6 {
                let all_addresses = if has_ipv6 { "[::]" } else { "0.0.0.0" };
                file.set("listen", format!("{all_addresses}:{port}"));
                file.set("http", format!("{all_addresses}:{}", port + HTTP_OFFSET));
            }
            file.set("rack", &rack);
        };

        configure_server(&mut bookie, "bookie", BOOKIE_PORT);
        if !bookie.exists() {
            bookie.set_list("advertise", &[self.address(BOOKIE_PORT)]);
        }
        bookie.save()?;

        if is_member {
            let mut member = ConfigFile::open(dir.join("metastore.toml"))?;
            configure_server(&mut member, "metastore", MEMBER_PORT);
            if !member.exists() {
                member.set("advertise", self.member_address());
                // A member without `join` could be initialised alone, so not even a file of a failed run may lack it.
                member.set_list("join", &[self.member_address()]);
                member.set("backup_dir", "/var/lib/inkfast/backups");
                share_backups(&mut member, shared_backup_dir);
            }
            member.save()?;
        }

        let mut archiver = ConfigFile::open(dir.join("archiver.toml"))?;
        if args.archiver && !archiver.exists() {
            archiver.set("certs", ".");
            archiver.set("identity", ARCHIVER);
            archiver.save()?;
        }
        Ok(())
    }

    /// Gives each of the machine's daemons the current members, and returns these daemons.
    pub(super) fn update(
        &self,
        root: &Path,
        members: &[String],
        backup_dir: Option<&Path>,
    ) -> Result<Vec<Daemon>, CommandError> {
        let mut daemons = Vec::new();
        for daemon in DAEMONS {
            let mut file = ConfigFile::open(self.dir(root).join(format!("{}.toml", daemon.name)))?;
            if !file.exists() {
                continue;
            }
            file.set_list(daemon.members_key, members);
            if daemon.name == "metastore" {
                share_backups(&mut file, backup_dir);
            }
            file.save()?;
            daemons.push(daemon);
        }
        Ok(daemons)
    }

    pub(super) fn remove(&self, root: &Path) -> Result<(), CommandError> {
        let dir = self.dir(root);
        fs::remove_dir_all(&dir).map_err(|error| CommandError::unwritable(&dir, &error))
    }

    fn address(&self, port: u16) -> String {
        if self.0.contains(':') { format!("[{self}]:{port}") } else { format!("{self}:{port}") }
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn share_backups(member: &mut ConfigFile, backup_dir: Option<&Path>) {
    if let Some(backup_dir) = backup_dir {
        member.set("backup_dir", backup_dir.display().to_string());
        member.set("backup_group_readable", true);
    }
}
