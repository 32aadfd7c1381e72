//! Loads the client configuration, and connects to the cluster.
//!
//! An admin operation uses `admin-NAME.pem` if the configuration has the `identity` NAME and that file exists, and
//! otherwise `admin.pem`. All other commands need the client's certificate, even if they then connect as the admin.

use std::path::{Path, PathBuf};

use inkfast::config::{CONFIG_VARIABLE, ClientFile};
use inkfast::{Client, Config};
use inkfast_metastore::RemoteMetastore;
use inkfast_metastore::validation::check_address;
use inkfast_wire::{Endpoint, Identity, Net, Role};
use serde::de::DeserializeOwned;
use uuid::Uuid;

use crate::error::CommandError;

/// The role in which a command connects. Each role has its own certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum User {
    /// [`connect`] uses the admin's certificate instead where the client's would be restricted.
    Client,
    /// Like `Client`, but the connections do not count towards `--max-clients`.
    HealthCheck,
    /// Changes the cluster.
    Admin,
}

/// Connects to the configured cluster.
///
/// If the cluster denies access by default, [`User::Client`] connects as the admin, provided that the configuration
/// has that certificate and names no identity. Otherwise the command remains the client, whose name is stored in
/// ledgers and can be blocked.
pub(crate) async fn connect(user: User, file: Option<&Path>) -> Result<Client, CommandError> {
    let as_user = match user {
        User::HealthCheck => Client::connect_for_health_checks(required(user, file)?).await,
        User::Client | User::Admin => Client::connect(required(user, file)?).await,
    };
    if user == User::Admin {
        return Ok(as_user?);
    }

    // There is no admin to switch to if the file names an identity, or the admin's certificate cannot be loaded.
    let Some(admin_config) = path(file).and_then(|file| Config::unnamed_admin_of_file(&file))
    else {
        return Ok(as_user?);
    };

    // If the client cannot find out whether the cluster denies by default, the admin checks that below.
    let may_be_restricted = match &as_user {
        Ok(client) => match client.catalog().denies_by_default().await {
            Ok(false) => false,
            Ok(true) | Err(_) => true,
        },
        Err(error) => error.is_permission_denied(),
    };
    if may_be_restricted {
        match Client::connect(admin_config).await {
            Ok(admin) if admin.catalog().denies_by_default().await? => return Ok(admin),
            // An outage says nothing about the admin's certificate. As the client, the command would be denied.
            Err(error) if error.is_metastore_unavailable() => return Err(error.into()),
            // The cluster allows access by default, or the admin cannot connect: remain the client.
            Ok(_) | Err(_) => {}
        }
    }
    Ok(as_user?)
}

/// Returns a client of the configured cluster's metastore. Sends nothing yet.
pub(crate) fn metastore(user: User, file: Option<&Path>) -> Result<RemoteMetastore, CommandError> {
    let Config { metastore, deadlines, net, identity, .. } = required(user, file)?;
    let endpoint = endpoint_of(&net, &identity)?;
    let endpoint = if user == User::HealthCheck { endpoint.for_health_checks() } else { endpoint };
    Ok(RemoteMetastore::new(&endpoint, metastore, deadlines.metastore))
}

/// Returns an endpoint with a user's certificate.
pub(crate) fn endpoint(user: User, file: Option<&Path>) -> Result<Endpoint, CommandError> {
    let Config { identity, net, .. } = required(user, file)?;
    endpoint_of(&net, &identity)
}

/// Returns an endpoint with this certificate.
pub(crate) fn endpoint_of(net: &Net, identity: &Identity) -> Result<Endpoint, CommandError> {
    Endpoint::client(net, identity, Uuid::new_v4(), None)
        .map_err(|error| CommandError::Failed(error.to_string()))
}

/// Like [`find`], but fails without a configuration.
pub(crate) fn required(user: User, file: Option<&Path>) -> Result<Config, CommandError> {
    find(user, file)?.ok_or_else(|| {
        CommandError::Usage(format!(
            "no cluster is configured: pass its client.toml with --config FILE or in \
             {CONFIG_VARIABLE}; `inkfast start cluster` starts a cluster and creates the file"
        ))
    })
}

/// Reads the configuration from `file`, or else from the file that the environment names. Returns `None`
/// without either.
pub(crate) fn find(user: User, file: Option<&Path>) -> Result<Option<Config>, CommandError> {
    let Some(file) = path(file) else { return Ok(None) };
    let keys: ClientFile = read(&file)?;
    let config = match user {
        User::Client | User::HealthCheck => keys.for_client(&file),
        User::Admin => keys.for_admin(&file),
    };
    let config = config.map_err(|error| CommandError::Usage(error.to_string()))?;
    for address in &config.metastore {
        check_address(address)
            .map_err(|error| CommandError::Usage(format!("{}: {error}", file.display())))?;
    }
    Ok(Some(config))
}

/// Returns `file`, or else the file that the environment names.
pub(crate) fn path(file: Option<&Path>) -> Option<PathBuf> {
    let variable = || std::env::var_os(CONFIG_VARIABLE).filter(|path| !path.is_empty());
    file.map(Path::to_owned).or_else(|| variable().map(PathBuf::from))
}

/// Loads the configured certificate of a role.
pub(crate) fn load_identity(
    certs: &Path,
    role: Role,
    name: Option<&str>,
) -> Result<Identity, CommandError> {
    Identity::load(certs, role, name).map_err(|error| CommandError::Usage(error.to_string()))
}

/// Reads a TOML file. An unknown key is an error.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> Result<T, CommandError> {
    inkfast::config::read(path).map_err(|error| CommandError::Usage(error.to_string()))
}
