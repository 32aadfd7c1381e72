//! What the caller may see in an overview of all logs.
//!
//! An overview asks for nothing else, because the servers would write a denial to the audit log for each log.

use inkfast::{Client, Error};
use inkfast_catalog::access::{AccessRules, Right, Subject};
use inkfast_wire::Role;

/// The permissions of this process. The servers enforce them, so an outdated copy exposes nothing.
pub enum Permissions {
    /// ACLs do not apply to admins and servers.
    Unrestricted,
    /// The process is a client.
    OfClient {
        /// The name in its certificate.
        name: String,
        /// The ACLs of the cluster.
        rules: AccessRules,
    },
}

impl Permissions {
    /// Reads the ACLs, if they apply to this process.
    pub async fn read(client: &Client) -> Result<Self, Error> {
        let caller = client.certificate_name();
        if caller.role != Role::Client {
            return Ok(Self::Unrestricted);
        }
        Ok(Self::OfClient { name: caller.name, rules: client.catalog().access_rules().await? })
    }

    /// Fails as a server would if the process has none of these rights.
    pub fn check_any(&self, rights: &[Right], subject: &Subject) -> Result<(), Error> {
        match self {
            Self::Unrestricted => Ok(()),
            Self::OfClient { name, rules } => {
                rules.check_any(name, rights, subject).map_err(Error::PermissionDenied)
            }
        }
    }

    /// Returns whether the process may read the records of a log or a namespace.
    pub fn may_read(&self, subject: &Subject) -> bool {
        self.check_any(&[Right::Read], subject).is_ok()
    }
}
