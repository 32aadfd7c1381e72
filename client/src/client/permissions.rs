//! What the caller may see in a list or an overview.
//!
//! The metastore does not filter a scan, because `status` and `can-stop` must see every ledger with any certificate. So
//! a list applies the ACLs itself. An overview also asks the servers for nothing else, because they would write a
//! denial to the audit log for each log.

use inkfast_catalog::access::{AccessRules, Right, Subject};
use inkfast_wire::Role;

use crate::{Client, Error};

/// The rights that let a client read metadata. The one to write includes reading.
const TO_LIST: [Right; 2] = [Right::Read, Right::Delete];

/// The permissions of this process, as they were when it read them.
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

    /// Returns whether a list may show a log, or the ledgers of a namespace.
    pub fn may_list(&self, subject: &Subject) -> bool {
        self.check_any(&TO_LIST, subject).is_ok()
    }

    /// Fails if the process may see no log, so that their list would look empty.
    pub fn check_may_list_logs(&self) -> Result<(), Error> {
        let Self::OfClient { name, rules } = self else { return Ok(()) };
        if rules.needs_grants() && rules.log_patterns(name, &TO_LIST).is_empty() {
            return self.check_any(&TO_LIST, &Subject::Log("*".to_owned()));
        }
        Ok(())
    }

    /// Fails if the process may see no ledger of a namespace, or none at all, so that their list would look empty.
    pub fn check_may_list_ledgers(&self, namespace: Option<&str>) -> Result<(), Error> {
        match (self, namespace) {
            (Self::OfClient { name, rules }, None) if rules.has_grants(name) => Ok(()),
            _ => self.check_any(&TO_LIST, &Subject::Namespace(namespace.unwrap_or("*").to_owned())),
        }
    }
}
