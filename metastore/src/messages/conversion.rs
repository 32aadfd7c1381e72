//! The conversion of protobuf messages from and to the public types.

use bytes::Bytes;
use uuid::Uuid;

use crate::command::ChangeBatch;
use crate::keys::{Change, KeyValue, LeaseId, Version};
use crate::proto::{self, condition::Kind as ConditionKind, write::Kind as WriteKind};
use crate::status::{MemberInfo, MemberStatus};
use crate::transaction::{Condition, Transaction, Write};

impl From<Transaction> for proto::Transaction {
    fn from(transaction: Transaction) -> Self {
        let encode_condition = |condition| match condition {
            Condition::Absent { key } => {
                proto::Condition { key, kind: Some(ConditionKind::Absent(())) }
            }
            Condition::At { key, version } => {
                proto::Condition { key, kind: Some(ConditionKind::At(version.get())) }
            }
        };
        let encode_write = |write| match write {
            Write::Put { key, value, lease } => {
                let lease = lease.map(LeaseId::get);
                proto::Write { key, kind: Some(WriteKind::Put(proto::Put { value, lease })) }
            }
            Write::Delete { key } => proto::Write { key, kind: Some(WriteKind::Delete(())) },
        };
        Self {
            conditions: transaction.conditions.into_iter().map(encode_condition).collect(),
            writes: transaction.writes.into_iter().map(encode_write).collect(),
        }
    }
}

impl TryFrom<proto::Transaction> for Transaction {
    type Error = String;

    /// Fails if a condition or a write has no kind, which is how a kind of a newer release decodes.
    fn try_from(message: proto::Transaction) -> Result<Self, String> {
        let decode_condition = |proto::Condition { key, kind }| match kind {
            Some(ConditionKind::At(version)) => {
                Ok(Condition::At { key, version: Version::new(version) })
            }
            Some(ConditionKind::Absent(())) => Ok(Condition::Absent { key }),
            None => Err(unknown_kind("condition", &key)),
        };
        let decode_write = |proto::Write { key, kind }| match kind {
            Some(WriteKind::Put(proto::Put { value, lease })) => {
                Ok(Write::Put { key, value, lease: lease.map(LeaseId::new) })
            }
            Some(WriteKind::Delete(())) => Ok(Write::Delete { key }),
            None => Err(unknown_kind("write", &key)),
        };
        let conditions = message.conditions.into_iter().map(decode_condition);
        let writes = message.writes.into_iter().map(decode_write);
        Ok(Self {
            conditions: conditions.collect::<Result<_, String>>()?,
            writes: writes.collect::<Result<_, String>>()?,
        })
    }
}

impl From<ChangeBatch> for proto::Changes {
    /// Groups consecutive changes by their revision, so that each revision's number is sent once.
    fn from(batch: ChangeBatch) -> Self {
        let mut revisions = Vec::<proto::Revision>::new();
        for Change { revision, key, now } in batch.changes {
            let number = revision.get();
            // `now` is the key's state after the change.
            let kind = match now {
                Some(KeyValue { value, lease, .. }) => {
                    WriteKind::Put(proto::Put { value, lease: lease.map(LeaseId::get) })
                }
                None => WriteKind::Delete(()),
            };
            let write = proto::Write { key, kind: Some(kind) };
            match revisions.last_mut() {
                Some(last) if last.number == number => last.writes.push(write),
                _ => revisions.push(proto::Revision { number, writes: vec![write] }),
            }
        }
        Self { revisions, seen: batch.seen.get() }
    }
}

impl TryFrom<proto::Changes> for ChangeBatch {
    type Error = String;

    /// Flattens the revisions to one change for each write. Fails if this release does not know a write's kind.
    fn try_from(message: proto::Changes) -> Result<Self, String> {
        let mut changes = Vec::new();
        for proto::Revision { number, writes } in message.revisions {
            let revision = Version::new(number);
            for proto::Write { key, kind } in writes {
                // `now` is the key's state after the change.
                let now = match kind {
                    Some(WriteKind::Put(proto::Put { value, lease })) => Some(KeyValue {
                        key: key.clone(),
                        value,
                        version: revision,
                        lease: lease.map(LeaseId::new),
                    }),
                    Some(WriteKind::Delete(())) => None,
                    None => return Err(unknown_kind("write", &key)),
                };
                changes.push(Change { revision, key, now });
            }
        }
        Ok(Self { changes, seen: Version::new(message.seen) })
    }
}

impl From<KeyValue> for proto::Entry {
    fn from(KeyValue { key, value, version, lease }: KeyValue) -> Self {
        Self { key, value, version: version.get(), lease: lease.map(LeaseId::get) }
    }
}

impl From<proto::Entry> for KeyValue {
    fn from(proto::Entry { key, value, version, lease }: proto::Entry) -> Self {
        Self { key, value, version: Version::new(version), lease: lease.map(LeaseId::new) }
    }
}

impl From<MemberStatus> for proto::Status {
    fn from(status: MemberStatus) -> Self {
        let encode_member =
            |MemberInfo { id, address, voter }| proto::Member { id: id_bytes(id), address, voter };
        Self {
            id: id_bytes(status.id),
            address: status.address,
            term: status.term,
            leader: status.leader.map(id_bytes),
            log: status.log,
            applied: status.applied,
            revision: status.revision.get(),
            members: status.members.into_iter().map(encode_member).collect(),
            version: status.version,
            warnings: status.warnings,
            certificate_ends_at_ms: status.certificate_ends_at_ms,
            // The other fields belong to a member's report. `status_frame` sets them.
            ..Self::default()
        }
    }
}

impl TryFrom<proto::Status> for MemberStatus {
    type Error = String;

    fn try_from(message: proto::Status) -> Result<Self, String> {
        let decode_member = |proto::Member { id, address, voter }| {
            Ok(MemberInfo { id: id_of(&id)?, address, voter })
        };
        Ok(Self {
            id: id_of(&message.id)?,
            address: message.address,
            term: message.term,
            leader: message.leader.as_deref().map(id_of).transpose()?,
            log: message.log,
            applied: message.applied,
            revision: Version::new(message.revision),
            version: message.version,
            members: message
                .members
                .into_iter()
                .map(decode_member)
                .collect::<Result<_, String>>()?,
            warnings: message.warnings,
            certificate_ends_at_ms: message.certificate_ends_at_ms,
        })
    }
}

fn unknown_kind(what: &str, key: &str) -> String {
    format!("the {what} of key {key:?} has a newer format: upgrade this program")
}

/// Encodes an id.
pub(super) fn id_bytes(id: Uuid) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

/// Decodes an id, or returns why it is not valid.
pub(super) fn id_of(bytes: &[u8]) -> Result<Uuid, String> {
    Uuid::from_slice(bytes).map_err(|_| format!("an id has {} bytes, expected 16", bytes.len()))
}
