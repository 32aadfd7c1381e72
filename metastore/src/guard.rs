//! Authorization: a guard decides who may change which keys.
//!
//! The metastore itself knows nothing of what its keys mean. A program that gives them a meaning hands a
//! [`Guard`] to the servers.

use std::fmt::Debug;

use inkfast_wire::PeerName;

use crate::error::StateError;
use crate::keys::KeyValue;
use crate::transaction::Transaction;

/// Reads a key of the state that a change is judged by.
pub type ReadKey<'a> = dyn Fn(&str) -> Result<Option<KeyValue>, StateError> + 'a;

/// Decides which keys a process may read and change.
///
/// The leader asks it before it proposes a change. All conditions of a transaction hold in the state that the
/// guard reads. So the present value of a key that has a condition is the one that the transaction replaces: if
/// it changes before the transaction is applied, nothing is written.
///
/// A guard is not asked about processes with the role `admin`, which may do everything.
pub trait Guard: Debug + Send + Sync {
    /// Judges a transaction with writes. `caller` is the name in the certificate of the process.
    fn judge(
        &self,
        caller: &PeerName,
        transaction: &Transaction,
        read: &ReadKey<'_>,
    ) -> Result<Verdict, StateError>;

    /// Judges whether a process may read the value of a key by its name. Scans and watches are not judged.
    fn judge_read(
        &self,
        _caller: &PeerName,
        _found: &KeyValue,
        _read: &ReadKey<'_>,
    ) -> Result<Verdict, StateError> {
        Ok(Verdict::Allowed)
    }

    /// Returns why the servers refuse all connections of a process, if they do. A server asks before the first
    /// request of a connection, and then every few seconds. It does not ask about other members.
    fn block(&self, _caller: &PeerName, _read: &ReadKey<'_>) -> Result<Option<String>, StateError> {
        Ok(None)
    }

    /// Judges whether a process may take numbers of a sequence.
    fn judge_sequence(&self, caller: &PeerName, name: &str) -> Verdict;
}

/// The decision of a [`Guard`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The process may make the change.
    Allowed,
    /// The process may make the change, and the audit log says this of it.
    Notable(String),
    /// The process may not make the change, for this reason. It names the role that may.
    Refused(String),
}
