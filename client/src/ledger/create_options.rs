//! The options of a new ledger.

use std::collections::BTreeMap;

use bytes::Bytes;
use inkfast_protocol::metadata::check_custom_size;
use inkfast_protocol::{Group, LedgerMetadata, Placement, Replication};
use uuid::Uuid;

/// Options for a new ledger. Begin with the defaults, and call the `with_` methods in any order:
///
/// ```
/// use inkfast::Replication;
/// use inkfast::ledger::CreateOptions;
///
/// let options =
///     CreateOptions::default().with_replication(Replication::new(5, 3, 2)?).with_namespace("billing");
/// # Ok::<_, inkfast::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct CreateOptions {
    /// The ensemble size, write quorum and ack quorum. Default: 3, 3 and 2.
    pub replication: Replication,
    /// Whether creation fails if all replicas of some entry would be in one rack. By default, they are
    /// spread as widely as the racks allow.
    pub strict_racks: bool,
    /// The namespace under which the ledger is listed. Default: `default`.
    pub namespace: String,
    /// Whether no rack may have an ack quorum of any entry.
    pub survive_rack_loss: bool,
    /// The group of the bookies that store the ledger.
    pub group: Option<Group>,
    /// The [custom metadata](Self::with_custom_metadata).
    pub custom_metadata: BTreeMap<String, Bytes>,
    /// An idempotency key: if a call fails, the same client can retry it with the same id without creating a
    /// second ledger.
    pub request: Option<Uuid>,
}

impl Default for CreateOptions {
    fn default() -> Self {
        Self {
            replication: Replication::DEFAULT,
            strict_racks: false,
            namespace: "default".to_owned(),
            survive_rack_loss: false,
            group: None,
            custom_metadata: BTreeMap::new(),
            request: None,
        }
    }
}

impl CreateOptions {
    /// Sets the ensemble size, write quorum and ack quorum.
    #[must_use]
    pub fn with_replication(self, replication: Replication) -> Self {
        Self { replication, ..self }
    }

    /// Sets whether creation fails if all replicas of some entry would be in one rack.
    #[must_use]
    pub fn with_strict_racks(self, strict_racks: bool) -> Self {
        Self { strict_racks, ..self }
    }

    /// Sets the namespace under which the ledger is listed.
    #[must_use]
    pub fn with_namespace(self, namespace: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), ..self }
    }

    /// Sets the request id, which makes creation idempotent.
    #[must_use]
    pub fn with_request(self, request: Uuid) -> Self {
        Self { request: Some(request), ..self }
    }

    /// Sets application data to store with the ledger's metadata: at most 64 KiB, including the keys. It cannot be
    /// changed later. Keys that start with `inkfast.` are reserved.
    #[must_use]
    pub fn with_custom_metadata(self, custom_metadata: BTreeMap<String, Bytes>) -> Self {
        Self { custom_metadata, ..self }
    }

    /// Sets whether no rack may have an ack quorum of any entry. See [`LogOptions`](crate::LogOptions).
    #[must_use]
    pub fn with_survive_rack_loss(self, survive_rack_loss: bool) -> Self {
        Self { survive_rack_loss, ..self }
    }

    /// Sets the group of the bookies that store the ledger.
    #[must_use]
    pub fn with_group(self, group: impl Into<Option<Group>>) -> Self {
        Self { group: group.into(), ..self }
    }

    /// Fails if the namespace or the custom metadata cannot be stored.
    pub(crate) fn check(&self) -> Result<(), String> {
        LedgerMetadata::check_namespace(&self.namespace)?;
        check_custom_size(&self.stored_custom_metadata())
    }

    pub(crate) fn placement(&self) -> Placement {
        let Self { strict_racks, survive_rack_loss, group, .. } = *self;
        Placement { strict_racks, survive_rack_loss, group }
    }

    /// Returns the custom metadata to store, which includes the whole placement rule.
    pub(crate) fn stored_custom_metadata(&self) -> BTreeMap<String, Bytes> {
        let mut custom = self.placement().added_to(self.custom_metadata.clone());
        // The caller may have copied the custom metadata of another ledger, whose lost ranges must not be inherited.
        custom.remove(inkfast_protocol::lost::KEY);
        custom
    }
}
