//! The files in a cluster's directory that hold the addresses of its servers.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::Error;

/// The configuration of a client.
pub(crate) const CLIENT_FILE: &str = "client.toml";
/// The addresses of all servers.
const ADDRESSES_FILE: &str = "cluster.toml";

/// The addresses of the servers, which they keep from their first start on.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Addresses {
    pub(crate) metastores: Vec<SocketAddr>,
    pub(crate) bookies: Vec<SocketAddr>,
}

/// The content of `cluster.toml`. The first metastore has a key of its own, as in files from when
/// there was only one.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AddressesFile {
    metastore: SocketAddr,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    more_metastores: Vec<SocketAddr>,
    bookies: Vec<SocketAddr>,
}

/// The content of `client.toml`; its other keys have defaults.
#[derive(Serialize)]
struct ClientFile<'a> {
    metastore: &'a [SocketAddr],
    certs: &'a Path,
}

impl Addresses {
    /// Reads the addresses of a cluster; `None` if the directory holds no cluster.
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>, Error> {
        let path = dir.join(ADDRESSES_FILE);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::file(&path, &error)),
        };

        let AddressesFile { metastore, more_metastores, bookies } =
            toml::from_str(&text).map_err(|error| Error::file(&path, &error))?;
        let metastores = [metastore].into_iter().chain(more_metastores).collect();
        Ok(Some(Self { metastores, bookies }))
    }

    /// Writes `cluster.toml` and `client.toml`.
    pub(crate) fn write(&self, dir: &Path) -> Result<(), Error> {
        let Some((metastore, more_metastores)) = self.metastores.split_first() else {
            return Err(Error::Metastores(0));
        };
        let file = AddressesFile {
            metastore: *metastore,
            more_metastores: more_metastores.to_vec(),
            bookies: self.bookies.clone(),
        };
        write(&dir.join(ADDRESSES_FILE), &file)?;
        write(&dir.join(CLIENT_FILE), &ClientFile { metastore: &self.metastores, certs: dir })
    }
}

/// Replaces a file atomically.
fn write(path: &Path, content: &impl Serialize) -> Result<(), Error> {
    let text = toml::to_string(content).map_err(|error| Error::file(path, &error))?;
    let temporary_path = path.with_extension("toml.new");
    let write_and_rename = || {
        let mut file = File::create(&temporary_path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary_path, path)
    };
    write_and_rename().map_err(|error| Error::file(path, &error))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn addresses_are_read_as_written() {
        let dir = TempDir::new().unwrap();
        assert_eq!(Addresses::read(dir.path()).unwrap(), None);
        let loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
        for metastores in [vec![loopback(9)], vec![loopback(9), loopback(8), loopback(7)]] {
            let addresses = Addresses { metastores, bookies: vec![loopback(1), loopback(2)] };
            addresses.write(dir.path()).unwrap();
            assert_eq!(Addresses::read(dir.path()).unwrap(), Some(addresses));
        }
        fs::write(dir.path().join(ADDRESSES_FILE), "metastore = 1").unwrap();
        assert!(matches!(Addresses::read(dir.path()), Err(Error::File { .. })));
    }

    #[test]
    fn the_file_of_a_single_metastore_keeps_its_format() {
        let dir = TempDir::new().unwrap();
        let text = "metastore = \"127.0.0.1:9\"\nbookies = [\"127.0.0.1:1\"]\n";
        fs::write(dir.path().join(ADDRESSES_FILE), text).unwrap();
        let addresses = Addresses::read(dir.path()).unwrap().unwrap();
        assert_eq!(addresses.metastores.len(), 1);
        assert_eq!(addresses.bookies.len(), 1);
        addresses.write(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join(ADDRESSES_FILE)).unwrap(), text);
    }
}
