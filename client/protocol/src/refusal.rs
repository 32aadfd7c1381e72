//! The errors that a bookie can return.

use crate::messages::Refused;

/// The reason why a request to a bookie failed.
///
/// Only [`Absent`](Self::Absent) proves that the bookie never stored an entry. All other errors are
/// inconclusive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum Refusal {
    /// The bookie is certain that it never stored the entry, unless the ledger was deleted and its tombstone forgotten.
    #[error("never stored the entry")]
    Absent,
    /// The outcome is unknown: the bookie cannot tell, or is unreachable.
    #[error("{0}")]
    Unknown(String),
    /// The bookie's replica is corrupt, or the request was corrupted in transit.
    #[error("corrupt: {0}")]
    Corrupt(String),
    /// The ledger is fenced on the bookie: its writer must stop.
    #[error("the ledger is fenced")]
    Fenced,
    /// The bookie has another ledger with this id, which a metastore that was rolled back has issued again.
    #[error("the ledger belongs to another writer")]
    OtherWriter,
    /// The bookie already has a different entry with this id, and keeps it.
    #[error("a different entry is stored under this id")]
    Conflict,
    /// The bookie is currently not writable, for example because its disk is full.
    #[error("read-only: {0}")]
    ReadOnly(String),
    /// The request is invalid.
    #[error("bad request: {0}")]
    BadRequest(String),
    /// The ledger was deleted.
    #[error("the ledger was deleted")]
    Deleted,
}

impl Refusal {
    /// Returns whether a retry may succeed: the bookie was unreachable, could not tell, or was read-only.
    ///
    /// ```
    /// use inkfast_protocol::Refusal;
    ///
    /// assert!(Refusal::Unknown("timed out".to_owned()).is_temporary());
    /// assert!(!Refusal::Fenced.is_temporary());
    /// ```
    pub const fn is_temporary(&self) -> bool {
        matches!(self, Self::Unknown(_) | Self::ReadOnly(_))
    }

    /// Returns whether a bookie has examined its disks, and has no intact replica of an entry. Unlike
    /// [`Absent`](Self::Absent), this does not say that it never had one.
    #[doc(hidden)]
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Absent | Self::Corrupt(_) | Self::OtherWriter)
            || [Self::in_limbo(), Self::moved()].contains(self)
    }

    /// Returns the error for an entry that a bookie may have lost with a disk.
    #[doc(hidden)]
    pub fn in_limbo() -> Self {
        let why = "the data directory was replaced or rolled back, and may have lost entries of the ledger";
        Self::Unknown(why.to_owned())
    }

    /// Returns the error for an entry that a bookie may have erased after a move.
    #[doc(hidden)]
    pub fn moved() -> Self {
        Self::Unknown("the ledger's entries were moved to other bookies".to_owned())
    }

    /// Converts the error to its wire format.
    #[doc(hidden)]
    pub fn to_message(&self) -> Refused {
        // The codes are part of the wire protocol, and must match those in `from_message`.
        let (code, why) = match self {
            Self::Absent => (1, ""),
            Self::Unknown(why) => (2, why.as_str()),
            Self::Corrupt(why) => (3, why.as_str()),
            Self::Fenced => (4, ""),
            Self::OtherWriter => (5, ""),
            Self::Conflict => (6, ""),
            Self::ReadOnly(why) => (7, why.as_str()),
            Self::BadRequest(why) => (8, why.as_str()),
            Self::Deleted => (9, ""),
        };
        Refused { code, why: why.to_owned() }
    }

    /// Converts an error from its wire format. Unrecognized codes map to [`Unknown`](Self::Unknown), which is
    /// inconclusive.
    #[doc(hidden)]
    pub fn from_message(message: Refused) -> Self {
        match message.code {
            1 => Self::Absent,
            3 => Self::Corrupt(message.why),
            4 => Self::Fenced,
            5 => Self::OtherWriter,
            6 => Self::Conflict,
            7 => Self::ReadOnly(message.why),
            8 => Self::BadRequest(message.why),
            9 => Self::Deleted,
            // This includes 2, the code of `Unknown` itself.
            _ => Self::Unknown(message.why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_survive_encoding() {
        let why = || "why".to_owned();
        let all = [
            Refusal::Absent,
            Refusal::Unknown(why()),
            Refusal::Corrupt(why()),
            Refusal::Fenced,
            Refusal::OtherWriter,
            Refusal::Conflict,
            Refusal::ReadOnly(why()),
            Refusal::BadRequest(why()),
            Refusal::Deleted,
        ];
        for refusal in all {
            assert_eq!(Refusal::from_message(refusal.to_message()), refusal);
        }
    }

    #[test]
    fn unknown_codes_never_mean_absent() {
        for code in (0..300).filter(|code| !(1..=9).contains(code)) {
            let refusal = Refusal::from_message(Refused { code, why: String::new() });
            assert_eq!(refusal, Refusal::Unknown(String::new()));
        }
    }
}
