//! Authorization: a guard decides who may change which keys.
//!
//! The metastore does not interpret its keys. The program that defines them passes a [`Guard`] to
//! the servers.

use std::fmt::Debug;

use inkfast_wire::PeerName;

use crate::error::StateError;
use crate::keys::KeyValue;
use crate::transaction::Transaction;

/// Reads a key from the state against which a request is authorized.
pub type ReadKey<'a> = dyn Fn(&str) -> Result<Option<KeyValue>, StateError> + 'a;

/// Decides which keys a process may read and change.
///
/// The leader consults the guard before it proposes a change. All conditions of the transaction
/// hold in the state that the guard reads. The current value of a key with a condition is therefore
/// the one that the transaction replaces: if it changes before the transaction is applied, nothing
/// is written.
///
/// The role `admin` has every permission. Its transactions are only [described](Self::describe),
/// [deferred](Self::defer) and [completed](Self::complete).
pub trait Guard: Debug + Send + Sync {
    /// Authorizes a transaction with writes. `caller` is the name in the process's certificate.
    fn judge(
        &self,
        caller: &PeerName,
        transaction: &Transaction,
        read: &ReadKey<'_>,
    ) -> Result<Verdict, StateError>;

    /// Returns what the audit log says of an admin's transaction. By default, it lists the keys.
    fn describe(
        &self,
        _caller: &PeerName,
        _transaction: &Transaction,
        _read: &ReadKey<'_>,
    ) -> Result<Option<String>, StateError> {
        Ok(None)
    }

    /// Returns conditions and writes that the leader adds to a transaction that is allowed. They take
    /// effect whichever release the caller has.
    fn complete(
        &self,
        _caller: &PeerName,
        _transaction: &Transaction,
        _read: &ReadKey<'_>,
    ) -> Result<Transaction, StateError> {
        Ok(Transaction::new())
    }

    /// Returns a transaction that the leader commits before the first change of each term. The changes from then on are
    /// an *era*, whose random id is `era`. A metastore that was rolled back never continues an era, so a record of
    /// the eras tells its history from the original one.
    fn begin_era(&self, _era: u64, _read: &ReadKey<'_>) -> Result<Transaction, StateError> {
        Ok(Transaction::new())
    }

    /// Authorizes reading a single key. Scans and watches are not checked.
    fn judge_read(
        &self,
        _caller: &PeerName,
        _found: &KeyValue,
        _read: &ReadKey<'_>,
    ) -> Result<Verdict, StateError> {
        Ok(Verdict::Allowed)
    }

    /// Returns the reason if a permitted transaction has to wait, even that of an admin. The caller then gets
    /// [`Error::Unavailable`](crate::Error::Unavailable), which clients retry.
    fn defer(
        &self,
        _caller: &PeerName,
        _transaction: &Transaction,
        _read: &ReadKey<'_>,
    ) -> Result<Option<String>, StateError> {
        Ok(None)
    }

    /// Returns the reason if a process is blocked from connecting. A server checks this before a
    /// connection's first request, and then every few seconds. Connections from other members are
    /// not checked.
    fn block(&self, _caller: &PeerName, _read: &ReadKey<'_>) -> Result<Option<String>, StateError> {
        Ok(None)
    }

    /// Authorizes allocating numbers from a sequence.
    fn judge_sequence(&self, caller: &PeerName, name: &str) -> Verdict;

    /// Returns whether each number of a sequence announces a commit that needs disk space. A metastore without room
    /// refuses such numbers, and admits the commits of those that it has issued.
    fn announces_commits(&self, _sequence: &str) -> bool {
        false
    }
}

/// The decision of a [`Guard`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The request is permitted.
    Allowed,
    /// The change is permitted, and is recorded in the audit log with this text.
    Notable(String),
    /// The request is denied for this reason, which names the role that has the permission.
    Refused(String),
}
