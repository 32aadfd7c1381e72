//! Tells apart the ledgers that have had one id. A metastore that was rolled back issues ids again.

use uuid::Uuid;

use crate::{LedgerId, LedgerMetadata, Refusal, WriterId};

/// How a request names its ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LedgerIdentity {
    /// The ledger's id.
    pub id: LedgerId,
    /// The id of the ledger's writer, which is random.
    pub creation: WriterId,
}

impl LedgerIdentity {
    /// Returns the identity in the fields of a message, or a refusal if one is invalid.
    pub fn parse(id: u64, creation: &[u8]) -> Result<Self, Refusal> {
        let bad = |why: &str| Refusal::BadRequest(why.to_owned());
        let id = LedgerId::new(id).ok_or_else(|| bad("ledger id out of range"))?;
        let writer = Uuid::from_slice(creation).map_err(|_| bad("the writer id is not a UUID"))?;
        Ok(Self { id, creation: WriterId(writer) })
    }

    /// Returns the creation as a field of a message.
    pub fn creation_bytes(self) -> Vec<u8> {
        self.creation.0.as_bytes().to_vec()
    }

    /// Refuses the records that a bookie stores under the id, if they are those of another writer.
    pub fn check(self, stored: Option<WriterId>) -> Result<(), Refusal> {
        match stored {
            Some(stored) if stored != self.creation => Err(Refusal::OtherWriter),
            _ => Ok(()),
        }
    }
}

impl From<&LedgerMetadata> for LedgerIdentity {
    fn from(metadata: &LedgerMetadata) -> Self {
        Self { id: metadata.ledger, creation: metadata.writer }
    }
}
