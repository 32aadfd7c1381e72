//! The options of a new ledger.

use std::collections::BTreeMap;

use bytes::Bytes;
use inkfast_protocol::{Group, Placement, Replication};
use uuid::Uuid;

/// Options for a new ledger. Later versions may add fields, so set only those that you need:
///
/// ```
/// use inkfast::CreateOptions;
///
/// let options = CreateOptions { namespace: "billing".to_owned(), ..CreateOptions::default() };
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
    /// Application data stored with the ledger's metadata: at most 64 KiB, including the keys. Keys that
    /// start with `inkfast.` are reserved: the placement options are stored under them.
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

    /// Sets application data to store with the ledger's metadata.
    #[must_use]
    pub fn with_custom_metadata(self, custom_metadata: BTreeMap<String, Bytes>) -> Self {
        Self { custom_metadata: self.placement().added_to(custom_metadata), ..self }
    }

    /// Sets whether no rack may have an ack quorum of any entry. See [`LogOptions`](crate::LogOptions).
    #[must_use]
    pub fn with_survive_rack_loss(self, survive_rack_loss: bool) -> Self {
        let placement = Placement { survive_rack_loss, ..self.placement() };
        Self { custom_metadata: placement.added_to(self.custom_metadata), ..self }
    }

    /// Sets the group of the bookies that store the ledger.
    #[must_use]
    pub fn with_group(self, group: impl Into<Option<Group>>) -> Self {
        let placement = Placement { group: group.into(), ..self.placement() };
        Self { custom_metadata: placement.added_to(self.custom_metadata), ..self }
    }

    pub(super) fn placement(&self) -> Placement {
        Placement::of_custom(&self.custom_metadata)
    }
}
