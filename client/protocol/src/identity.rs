//! Tells apart the ledgers that have had one id. A metastore that was rolled back issues ids again.

use uuid::Uuid;

use crate::{LedgerId, LedgerMetadata, Refusal, WriterId};

/// How a request names its ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LedgerIdentity {
    /// The ledger's id.
    pub id: LedgerId,
    /// The id of the ledger's writer, which is random. Clients up to release 0.1.4 do not send it.
    pub creation: Option<WriterId>,
}

impl LedgerIdentity {
    /// Returns the identity in the fields of a message, or a refusal if one is invalid.
    pub fn parse(id: u64, creation: &[u8]) -> Result<Self, Refusal> {
        let bad = |why: &str| Refusal::BadRequest(why.to_owned());
        let id = LedgerId::new(id).ok_or_else(|| bad("ledger id out of range"))?;
        if creation.is_empty() {
            return Ok(Self { id, creation: None });
        }
        let writer = Uuid::from_slice(creation).map_err(|_| bad("the writer id is not a UUID"))?;
        Ok(Self { id, creation: Some(WriterId(writer)) })
    }

    /// Returns the creation as a field of a message.
    pub fn creation_bytes(self) -> Vec<u8> {
        self.creation.map(|writer| writer.0.as_bytes().to_vec()).unwrap_or_default()
    }

    /// Refuses the records that a bookie stores under the id, if they are those of another writer.
    pub fn check(self, stored: Option<WriterId>) -> Result<(), Refusal> {
        match self.creation.zip(stored) {
            Some((named, stored)) if named != stored => Err(Refusal::OtherWriter),
            _ => Ok(()),
        }
    }
}

impl From<LedgerId> for LedgerIdentity {
    /// Names whichever ledger has an id.
    fn from(id: LedgerId) -> Self {
        Self { id, creation: None }
    }
}

impl From<&LedgerMetadata> for LedgerIdentity {
    fn from(metadata: &LedgerMetadata) -> Self {
        Self { id: metadata.ledger, creation: Some(metadata.writer) }
    }
}
