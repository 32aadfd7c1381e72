//! Transactions: conditional writes.

use bytes::Bytes;

use crate::keys::{LeaseId, Version};

/// A set of writes that are applied atomically, at one revision, if all conditions hold.
///
/// The conditions are checked in their order, before the writes. A transaction may write each key
/// once.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), inkfast_metastore::Error> {
/// use inkfast_metastore::{Error, MemoryMetastore, Metastore, Transaction};
///
/// let store = MemoryMetastore::new();
/// let version = store.commit(Transaction::new().put("balance/a", "10")).await?;
///
/// // Moves the money, unless another client has changed the balance or opened account b.
/// let transfer =
///     Transaction::new().replace("balance/a", version, "0").create("balance/b", "10");
/// match store.commit(transfer).await {
///     Ok(version) => println!("committed at revision {version}"),
///     Err(Error::Conflict { key, .. }) => println!("{key} has changed: read it again"),
///     Err(error) => return Err(error),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// The conditions.
    pub conditions: Vec<Condition>,
    /// The writes.
    pub writes: Vec<Write>,
}

/// A condition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key does not exist.
    Absent {
        /// The key.
        key: String,
    },
    /// The key has this version.
    At {
        /// The key.
        key: String,
        /// The version.
        version: Version,
    },
}

/// One write of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Writes the value and the lease of a key.
    Put {
        /// The key.
        key: String,
        /// The new value.
        value: Bytes,
        /// The lease to attach the key to, or `None` for a permanent key.
        lease: Option<LeaseId>,
    },
    /// Deletes the key, if it exists.
    Delete {
        /// The key.
        key: String,
    },
}

impl Transaction {
    /// Creates an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Writes the key without a condition.
    pub fn put(self, key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.write(Write::Put { key: key.into(), value: value.into(), lease: None })
    }

    /// Writes the key under a lease, without a condition.
    pub fn put_leased(
        self,
        key: impl Into<String>,
        value: impl Into<Bytes>,
        lease: LeaseId,
    ) -> Self {
        self.write(Write::Put { key: key.into(), value: value.into(), lease: Some(lease) })
    }

    /// Writes the key if it does not exist.
    pub fn create(self, key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        let key = key.into();
        self.condition(Condition::Absent { key: key.clone() }).put(key, value)
    }

    /// Writes the key under a lease if it does not exist.
    pub fn create_leased(
        self,
        key: impl Into<String>,
        value: impl Into<Bytes>,
        lease: LeaseId,
    ) -> Self {
        let key = key.into();
        self.condition(Condition::Absent { key: key.clone() }).put_leased(key, value, lease)
    }

    /// Writes the key if it still has this version. The key loses its lease.
    pub fn replace(
        self,
        key: impl Into<String>,
        version: Version,
        value: impl Into<Bytes>,
    ) -> Self {
        let key = key.into();
        self.condition(Condition::At { key: key.clone(), version }).put(key, value)
    }

    /// Deletes the key, if it exists.
    pub fn delete(self, key: impl Into<String>) -> Self {
        self.write(Write::Delete { key: key.into() })
    }

    /// Deletes the key if it still has this version.
    pub fn remove(self, key: impl Into<String>, version: Version) -> Self {
        let key = key.into();
        self.condition(Condition::At { key: key.clone(), version }).delete(key)
    }

    fn condition(mut self, condition: Condition) -> Self {
        self.conditions.push(condition);
        self
    }

    fn write(mut self, write: Write) -> Self {
        self.writes.push(write);
        self
    }
}

impl Condition {
    /// Returns the key of the condition.
    pub fn key(&self) -> &str {
        match self {
            Self::Absent { key } | Self::At { key, .. } => key,
        }
    }
}

impl Write {
    /// Returns the key that is written or deleted.
    pub fn key(&self) -> &str {
        match self {
            Self::Put { key, .. } | Self::Delete { key } => key,
        }
    }
}
