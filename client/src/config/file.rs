//! TOML configuration files: the client's file, and helpers shared with the daemons' files.

use std::collections::BTreeMap;
use std::num::NonZeroU8;
use std::path::{Path, PathBuf};

use inkfast_text::file::read_text;
use inkfast_wire::{Identity, LossLimit, check_no_key};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};

use super::{Budgets, Config, Deadlines, read_duration};
use crate::Error;

/// The environment variable with the path of the client's file.
pub const CONFIG_VARIABLE: &str = "INKFAST_CONFIG";

/// The keys of the client's file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientFile {
    /// The addresses of the metastore's members.
    metastore: Vec<String>,
    /// The directory of the certificates, relative to the file.
    certs: PathBuf,
    /// The name of the client's certificate. Needed only if the certificates have names.
    identity: Option<String>,
    /// The number of connections to each bookie.
    #[serde(default, deserialize_with = "connections")]
    connections: Option<NonZeroU8>,
    #[serde(default, deserialize_with = "loss_limit")]
    loss_limit: LossLimit,
    /// The client's deadlines. Those that are not in the file have their defaults.
    #[serde(default, deserialize_with = "deadlines")]
    deadlines: Deadlines,
    /// This key has no effect. It is accepted because `inkfast configure` of 0.1.8 has written it.
    #[serde(default, rename = "guard_scripts")]
    _guard_scripts: bool,
}

impl ClientFile {
    /// Returns the configuration with the client's certificate. `path` is the file that these keys were read from.
    pub fn for_client(self, path: &Path) -> Result<Config, Error> {
        self.into_config(path, super::identity)
    }

    /// Like [`for_client`](Self::for_client), with the admin's certificate.
    pub fn for_admin(self, path: &Path) -> Result<Config, Error> {
        self.into_config(path, super::admin_identity)
    }

    /// Loads the identity with the configured name out of the directory of certificates.
    fn into_config(
        self,
        path: &Path,
        load_identity: fn(&Path, Option<&str>) -> Result<Identity, Error>,
    ) -> Result<Config, Error> {
        let Self {
            metastore,
            certs,
            identity: identity_name,
            connections,
            loss_limit,
            deadlines,
            _guard_scripts: _,
        } = self;
        if metastore.is_empty() {
            return Err(Error::Invalid(format!("{}: `metastore` has no address", path.display())));
        }

        let certs_directory = relative_to(path, certs);
        let identity = load_identity(&certs_directory, identity_name.as_deref())?;
        let budgets = Budgets::default()
            .with_connections(connections.unwrap_or(NonZeroU8::MIN))
            .with_loss_limit(loss_limit);
        Ok(Config { deadlines, budgets, ..Config::new(metastore, identity) })
    }
}

impl Config {
    /// Reads a client configuration file, such as the `client.toml` that `inkfast start cluster` creates.
    ///
    /// ```toml
    /// metastore = ["meta1:7000", "meta2:7000", "meta3:7000"]
    /// certs = "certs"                # a directory, relative to this file
    /// identity = "billing"           # only if the certificates have names
    /// connections = 4                # to each bookie; the default is 1
    /// loss_limit = "8%"              # only for a link that loses packets
    ///
    /// [deadlines]                    # any of the fields of `Deadlines`
    /// quorum = "5m"                  # or 250ms, 30s, 2h, 7d
    /// ```
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, Error> {
        let path = path.as_ref();
        read::<ClientFile>(path)?.for_client(path)
    }

    /// Reads a client configuration file, but uses the admin certificate in its `certs` directory:
    /// `admin-NAME.pem` if `identity` is NAME and that file exists, otherwise `admin.pem`.
    pub fn from_file_for_admin(path: impl AsRef<Path>) -> Result<Self, Error> {
        let path = path.as_ref();
        read::<ClientFile>(path)?.for_admin(path)
    }

    /// Like [`from_file_for_admin`](Self::from_file_for_admin), but returns `None` if the file names an identity, or
    /// if no admin certificate can be loaded.
    #[doc(hidden)]
    pub fn unnamed_admin_of_file(path: &Path) -> Option<Self> {
        let file: ClientFile = read(path).ok()?;
        if file.identity.is_some() {
            return None;
        }
        Self::from_file_for_admin(path).ok()
    }

    /// Reads the configuration file named by the `INKFAST_CONFIG` environment variable. An empty variable counts as not
    /// set.
    pub fn from_env() -> Result<Self, Error> {
        let path = std::env::var_os(CONFIG_VARIABLE).filter(|path| !path.is_empty());
        let path = path.ok_or_else(|| {
            Error::Invalid(format!(
                "{CONFIG_VARIABLE} is not set: set it to the path of the cluster's client.toml, which \
                 `inkfast start cluster` creates"
            ))
        })?;
        Self::from_file(path)
    }
}

/// Reads a TOML file. Errors, including unknown keys, report the line number.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<T, Error> {
    check_no_key("the path of the configuration file", path)
        .map_err(|error| Error::Invalid(error.to_string()))?;
    let name = path.display();
    let text = read_text(path).map_err(|error| {
        Error::Invalid(format!("cannot read the configuration file {name}: {error}"))
    })?;
    parse(&text).map_err(|error| Error::Invalid(format!("{name}, {error}")))
}

/// Resolves a path from a configuration file relative to that file's directory.
pub fn relative_to(file: &Path, path: PathBuf) -> PathBuf {
    match file.parent() {
        Some(parent) => parent.join(path),
        None => path,
    }
}

/// Reads the key `connections`.
fn connections<'de, D: Deserializer<'de>>(from: D) -> Result<Option<NonZeroU8>, D::Error> {
    let invalid = |_| D::Error::custom("`connections` must be a number from 1 to 255");
    NonZeroU8::deserialize(from).map(Some).map_err(invalid)
}

/// Reads the key `loss_limit`. A value that is no string gets the same error as a wrong one.
fn loss_limit<'de, D: Deserializer<'de>>(from: D) -> Result<LossLimit, D::Error> {
    String::deserialize(from).unwrap_or_default().parse().map_err(D::Error::custom)
}

/// Reads the table `[deadlines]`. Keys that it omits keep their defaults.
fn deadlines<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Deadlines, D::Error> {
    /// The keys are an enum rather than strings, so that the error for an unknown key has that key's line number.
    #[derive(Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
    #[serde(field_identifier, rename_all = "lowercase")]
    enum Key {
        Add,
        Read,
        Metastore,
        Quorum,
        Close,
        Recovery,
    }

    let mut deadlines = Deadlines::default();
    for (key, value) in BTreeMap::<Key, toml::Value>::deserialize(deserializer)? {
        let deadline = match key {
            Key::Add => &mut deadlines.add,
            Key::Read => &mut deadlines.read,
            Key::Metastore => &mut deadlines.metastore,
            Key::Quorum => &mut deadlines.quorum,
            Key::Close => &mut deadlines.close,
            Key::Recovery => &mut deadlines.recovery,
        };

        // Errors name the key as the file does, for example `deadlines.quorum`.
        let key_name = format!("deadlines.{key:?}").to_lowercase();
        *deadline = read_duration(&key_name, value).map_err(D::Error::custom)?;
        if deadline.is_zero() {
            return Err(D::Error::custom(format!("`{key_name}` must be greater than 0")));
        }
    }
    Ok(deadlines)
}

/// Parses TOML. An error has the number of its line.
fn parse<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    toml::from_str(text).map_err(|error| {
        let before_error = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before_error.matches('\n').count() + 1;

        // The parser's message quotes a value of the wrong type, so check that the value is not a private key.
        match check_no_key("the setting", error.message()) {
            Ok(()) => format!("line {line}: {}", error.message()),
            Err(error) => format!("line {line}: {error}"),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_metastore_and_certs_are_required() {
        let file: ClientFile = parse("metastore = ['a:1', 'b:2']\ncerts = 'certs'").unwrap();
        assert_eq!(file.metastore, ["a:1", "b:2"]);
        assert_eq!(file.certs, Path::new("certs"));
        assert_eq!(file.identity, None);
        assert_eq!(format!("{:?}", file.deadlines), format!("{:?}", Deadlines::default()));
    }

    #[test]
    fn each_deadline_has_a_key() {
        let text = "metastore = ['a:1']\ncerts = 'c'\n[deadlines]\n\
                    add = '250ms'\nread = '2s'\nmetastore = '3s'\nquorum = '4m'\nclose = '5h'\nrecovery = '6d'";
        let Deadlines { add, read, metastore, quorum, close, recovery } =
            parse::<ClientFile>(text).unwrap().deadlines;
        let seconds = [read, metastore, quorum, close, recovery].map(|it| it.as_secs());
        assert_eq!(add.as_millis(), 250);
        assert_eq!(seconds, [2, 3, 4 * 60, 5 * 3600, 6 * 24 * 3600]);
    }

    #[test]
    fn wrong_deadlines_are_refused_with_their_key() {
        for (line, expected) in [
            ("quorum = 'soon'", "`deadlines.quorum`: `soon` is not a valid duration"),
            ("quorum = 1.5", "`deadlines.quorum`: `1.5` is not a valid duration"),
            ("quorum = true", "`deadlines.quorum`: `true` is not a valid duration"),
            ("add = 0", "`deadlines.add` must be greater than 0"),
            ("adds = 1", "line 4: unknown field `adds`, expected one of `add`"),
        ] {
            let text = format!("metastore = ['a:1']\ncerts = 'c'\n[deadlines]\n{line}");
            let error = parse::<ClientFile>(&text).err().unwrap();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }

    #[test]
    fn errors_have_the_line_and_the_key() {
        let error = |text| parse::<ClientFile>(text).err().unwrap();
        let unknown = error("metastore = []\ncerts = 'c'\nmetastores = []");
        assert!(unknown.starts_with("line 3: unknown field `metastores`"), "{unknown}");
        let missing = error("metastore = []");
        assert!(missing.contains("missing field `certs`"), "{missing}");
        let zero = error("metastore = []\ncerts = 'c'\nconnections = 0");
        assert!(zero.starts_with("line 3: `connections` must be a number from 1"), "{zero}");
        let share = error("metastore = []\ncerts = 'c'\nloss_limit = 0.08");
        assert!(share.starts_with("line 3: a loss limit must be a percentage"), "{share}");
        let broken = error("metastore = []\ncerts = ");
        assert!(broken.starts_with("line 2: "), "{broken}");
    }

    #[test]
    fn relative_paths_start_at_the_directory_of_the_file() {
        let file = Path::new("/etc/inkfast/client.toml");
        assert_eq!(relative_to(file, "certs".into()), Path::new("/etc/inkfast/certs"));
        assert_eq!(relative_to(file, "/certs".into()), Path::new("/certs"));
    }
}
