//! Ends calls that only wait for the metastore when the client loses its permission. The metastore does not check
//! watches, so such a call repeats a read whenever the ACLs change. All calls share one subscription to them.

use std::future::pending;
use std::sync::OnceLock;

use inkfast_catalog::access::AccessRules;
use inkfast_catalog::subscription::Subscription;
use inkfast_catalog::{CatalogError, METASTORE_BACKOFF};
use tokio::sync::watch;

use crate::{Client, Error};

/// Whether access is denied by default, sent again at each change of the ACLs. It starts with its first use.
pub(super) type AclChanges = OnceLock<watch::Receiver<bool>>;

impl Client {
    /// Waits for `work`, but fails as soon as the client may not read the metadata of a log.
    pub(crate) async fn while_permitted<T>(
        &self,
        log: &str,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            outcome = work => outcome,
            denial = self.revoked(log) => Err(denial),
        }
    }

    /// Waits until the metastore denies this client a read of the log's metadata, and returns the denial.
    async fn revoked(&self, log: &str) -> Error {
        let mut acl_changes = self.acl_changes.get_or_init(|| self.watch_acls()).clone();
        let mut backoff = METASTORE_BACKOFF;
        loop {
            let may_be_denied = *acl_changes.borrow_and_update();
            if may_be_denied {
                match self.catalog.log(log).await {
                    Err(CatalogError::PermissionDenied(why)) => {
                        return Error::PermissionDenied(why);
                    }
                    Err(error) if error.is_metastore_unavailable() => {
                        backoff.wait().await;
                        continue;
                    }
                    // Only a denial matters here, so any other outcome waits for the next change.
                    Ok(_) | Err(_) => backoff.reset(),
                }
            }
            if acl_changes.changed().await.is_err() {
                // The task that watches the ACLs has stopped, so no denial will be noticed any more.
                return pending().await;
            }
        }
    }

    /// Starts the task that reports, at each change of the ACLs, whether a read may now be denied.
    fn watch_acls(&self) -> watch::Receiver<bool> {
        let (sender, receiver) = watch::channel(false);
        let acls = self.catalog.subscribe_to_access();
        self.runtime().spawn(async move {
            tokio::select! {
                () = publish(acls, &sender) => {}
                // The task exits once all receivers are dropped.
                () = sender.closed() => {}
            }
        });
        receiver
    }
}

/// Sends, at each change of the ACLs, whether a read may now be denied. It never returns.
async fn publish(mut acls: Subscription<AccessRules>, sender: &watch::Sender<bool>) {
    loop {
        let may_be_denied = match acls.next().await {
            // Clients need grants if the cluster denies by default.
            Ok(rules) => rules.needs_grants(),
            // After an error the client may be blocked, which a read reveals.
            Err(_) => true,
        };
        sender.send_replace(may_be_denied);
    }
}
