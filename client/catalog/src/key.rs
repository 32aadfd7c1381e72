//! The keys of the catalog. One table gives each key its text, its value type, and who may read and write it.

use std::fmt::{self, Display, Formatter, Write as _};

use inkfast_metastore::KeyValue;
use inkfast_protocol::log::{LogMetadata, check_name};
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};
use uuid::Uuid;

use crate::CatalogError;
use crate::moves::Intent;
use crate::proto::{
    AnnouncedLeader, ClientAccess, CloseTimes, Cookie, CursorOwner, DeletedBlock, DirectoryState,
    Eras, LogRetention, MissingEntries, RebalanceProgress, Registration, RepairSettings,
    RollRequest, StoredOptions, StoredOrigin, StoredProperties,
};
use crate::value::Value;

/// Defines [`Key`] and [`Kind`]. Each row has the parts of a key, the text before and after them, the type of its
/// value, its [`Readers`], and how clients and bookies may write it.
macro_rules! keys {
    ($(
        $(#[$doc:meta])*
        $name:ident $(($($part:ident: $type:ty),+))? = $prefix:literal $($end:literal)?
            => $value:ty, $readers:ident, $client:ident, $bookie:ident;
    )*) => {
        /// A key of the catalog. Its text is a prefix, followed by its parts with slashes between them.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Key {
            $(
                #[doc = concat!("`", $prefix, "`:")]
                $(#[$doc])*
                $name $(($($type),+))?,
            )*
        }

        /// A [`Key`] without its parts.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Kind {
            $(#[doc = concat!("[`Key::", stringify!($name), "`].")] $name,)*
        }

        impl Kind {
            /// All kinds of keys.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the text that all keys of this kind start with.
            pub const fn prefix(self) -> &'static str {
                match self {
                    $(Self::$name => $prefix,)*
                }
            }

            /// Returns who may read and write the keys of this kind, and how their values are validated.
            pub(crate) const fn rule(self) -> Rule {
                match self {
                    $(Self::$name => Rule {
                        readers: Readers::$readers,
                        client: Access::$client,
                        bookie: Access::$bookie,
                        is_valid: |value| <$value>::decode_value(value).is_ok(),
                    },)*
                }
            }
        }

        impl Key {
            /// Returns the kind of the key.
            pub const fn kind(&self) -> Kind {
                match self {
                    $(Self::$name { .. } => Kind::$name,)*
                }
            }

            fn parse_parts(text: &str) -> Option<Self> {
                $(if let Some(_rest) = text.strip_prefix($prefix) {
                    $(let _rest = _rest.strip_suffix($end)?;)?
                    // The last part may contain slashes.
                    $(let mut parts = _rest.splitn([$(stringify!($part)),+].len(), '/');)?
                    return Some(Self::$name $(($(<$type>::parse_part(parts.next()?)?),+))?);
                })*
                None
            }
        }

        impl Display for Key {
            /// Writes the prefix, then any parts with slashes between them, then any suffix, as in `logs/orders:`.
            fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$name $(($($part),+))? => {
                        f.write_str($prefix)?;
                        $(write_parts(f, &[$($part as &dyn Part),+])?;)?
                        $(f.write_str($end)?;)?
                    })*
                }
                Ok(())
            }
        }
    };
}

// A colon ends the name of a log, so that the key of one log is never a prefix of another's.
keys! {
    /// the metadata of a ledger.
    Ledger(ledger: LedgerId) = "ledgers/" => LedgerMetadata, Grantees, Ledger, Ledger;
    /// lists a ledger in its namespace.
    Namespace(name: String, ledger: LedgerId) = "namespaces/" => (), All, Ledger, Ledger;
    /// the ledger that a request has created.
    Request(request: Uuid) = "requests/" => LedgerId, All, Ledger, Ledger;
    /// lists a bookie's replica of a ledger, and [what is known about it](crate::incomplete).
    Replica(bookie: BookieId, ledger: LedgerId) = "holdings/" => MissingEntries, All, Ledger, LedgerOrOwn;
    /// the last metadata of a deleted ledger, without the custom part. The bookies may delete its entries.
    Deleted(ledger: LedgerId) = "deleted/" => LedgerMetadata, All, Ledger, LedgerOrDelete;
    /// which ledgers of a [block of ids](crate::deleted_ids) were deleted, by the block's first id.
    DeletedIds(first: LedgerId) = "deleted-ids/" => DeletedBlock, All, No, Conditional;
    /// the [moves](crate::moves) of a ledger's replicas that are planned or in progress.
    Intent(ledger: LedgerId) = "intents/" => Intent, All, No, Conditional;

    /// the metadata of a log, whose ledgers are created and deleted with it.
    Log(name: String) = "logs/" ":" => LogMetadata, Grantees, Log, Log;
    /// the announcement of a log's writer, under its lease.
    Leader(name: String) = "leaders/" ":" => AnnouncedLeader, All, Leader, No;
    /// the position of a consumer, by the id of the log and the name of the cursor.
    Cursor(log: LedgerId, name: String) = "cursors/" => u64, All, Cursor, Cleanup;
    /// the client that a cursor belongs to. The guard writes it.
    CursorOwner(log: LedgerId, name: String) = "owners/" => CursorOwner, All, Cleanup, Cleanup;
    /// the retention policy of a log.
    Retention(log: LedgerId) = "retention/" => LogRetention, All, Policy, Cleanup;
    /// when the segments of a log were closed, by the bookies' clocks.
    CloseTimes(log: LedgerId) = "close-times/" => CloseTimes, All, Cleanup, Observation;
    /// the first ledger id since bookies have recorded close times.
    CloseTimesFrom = "close-times-from" => LedgerId, All, No, Once;
    /// a request to end the current segment of a log.
    Roll(log: LedgerId) = "rolls/" => RollRequest, All, Roll, Roll;
    /// the options for the writers of a log.
    Options(log: LedgerId) = "options/" => StoredOptions, All, Setting, Cleanup;
    /// the application's properties of a log.
    Properties(log: LedgerId) = "properties/" => StoredProperties, All, Setting, Cleanup;
    /// the archived log that a log was restored from.
    Origin(log: LedgerId) = "origins/" => StoredOrigin, All, Cleanup, Cleanup;

    /// a known bookie, running or not.
    Cookie(bookie: BookieId) = "bookies/" => Cookie, All, No, Cookie;
    /// a running bookie, under its lease.
    Registration(bookie: BookieId) = "registrations/" => Registration, All, No, OwnLeased;
    /// the last registration of a bookie, kept after the bookie exits.
    LastRegistration(bookie: BookieId) = "places/" => Registration, All, No, Own;
    /// the newest known state of a bookie's data directory, by the id of its journal.
    Directory(bookie: BookieId, journal: Uuid) = "directories/" => DirectoryState, All, No, Own;
    /// the version of the deletion records up to which a bookie has deleted the entries. Only 0.1.8 and earlier use it.
    Collected(bookie: BookieId) = "collected/" => u64, All, No, Own;

    /// lists a bookie whose ledgers are moved to others.
    Drain(bookie: BookieId) = "drains/" => (), All, No, No;
    /// a [drain that waits](crate::roster::RosterEntry::awaits_drain) for a spare: the version of the bookie's last
    /// registration then.
    AwaitedDrain(bookie: BookieId) = "awaited-drains/" => u64, All, No, No;
    /// lists a bookie that an operator has made read-only.
    ReadOnly(bookie: BookieId) = "read-only/" => (), All, No, No;
    /// lists a bookie that was decommissioned, and may not start again.
    Decommissioned(bookie: BookieId) = "decommissioned/" => (), All, No, No;
    /// the [ACL](crate::access) of the clients with a name.
    Access(client: String) = "access/" => ClientAccess, All, No, No;
    /// the settings of re-replication.
    RepairSettings = "settings/repair" => RepairSettings, All, No, No;
    /// the progress of a running rebalance, under its lease.
    Rebalance(run: Uuid) = "rebalances/" => RebalanceProgress, All, No, No;
    /// the first ledger id since the metastore was [restored](crate::restored).
    FirstLedger = "restored/first-ledger" => LedgerId, All, No, No;
    /// exists from a restore until an admin resumes retention.
    RetentionPaused = "restored/retention-paused" => (), All, No, No;
    /// the revision of the backup, if the last restore has not asked the bookies.
    BackupRevision = "restored/backup-revision" => u64, All, No, No;
    /// exists beside that revision while the bookies may know ledgers and logs that the metastore lacks.
    MayLack = "restored/may-lack" => (), All, No, No;
    /// the latest eras of the metastore's [history](crate::history). Its leaders write it.
    Eras = "restored/eras" => Eras, All, No, No;
    /// exists from when a bookie finds that the metastore was rolled back, until a restore.
    RolledBack = "restored/rolled-back" => (), All, No, Once;
    /// exists once the ACLs of another cluster were taken from its [backup](crate::backup).
    AccessRestored(cluster: Uuid) = "restored/access/" => (), All, No, No;
    /// exists once all logs of the archive with this id were restored, or were found to be deleted.
    AllRestored(archive: Uuid) = "restored/archives/" => (), All, No, No;
}

/// Who may read and write the keys of a kind. Admins may do everything.
#[derive(Clone, Copy)]
pub(crate) struct Rule {
    pub(crate) readers: Readers,
    pub(crate) client: Access,
    pub(crate) bookie: Access,
    /// Whether a value can be decoded. A single one that cannot would make a whole list unreadable.
    pub(crate) is_valid: fn(&[u8]) -> bool,
}

/// Which clients may get a key. Scans and watches are not checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readers {
    All,
    /// Those with any permission for the log or the namespace.
    Grantees,
}

/// How a role may write the keys of a kind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    No,
    /// Together with the change of the ledger that the key belongs to.
    Ledger,
    /// Likewise, and a bookie also changes the keys of its own replicas.
    LedgerOrOwn,
    /// Likewise, and bookies also delete the key when they fold it into the deleted ids.
    LedgerOrDelete,
    /// With the permission for the operation on the log.
    Log,
    /// With the permission to write the log, in a transaction with a condition on it.
    Leader,
    /// Only deletes the key, after the deletion of its log has begun.
    Cleanup,
    /// Like `Cleanup`, and with the permission to read the log, or to delete it if another client owns the cursor.
    Cursor,
    /// Like `Cleanup`, and with the permission to delete the log.
    Policy,
    /// Like `Cleanup`, and with the permission to write or delete the log.
    Roll,
    /// Like `Cleanup`, and with the permission to write the log, also in the transaction that creates it.
    Setting,
    /// Like `Cleanup`, and for any log that exists.
    Observation,
    /// With a condition on the key.
    Conditional,
    /// Only creates the key.
    Once,
    /// Like `Own`, but never deletes the key.
    Cookie,
    /// The keys of the bookies whose cookies have the name of the caller's certificate.
    Own,
    /// Likewise, also under a lease.
    OwnLeased,
}

impl Key {
    /// Parses a key. Returns `None` unless the text is exactly what the key displays as.
    pub fn parse(text: &str) -> Option<Self> {
        let key = Self::parse_parts(text).filter(|key| String::from(key) == text)?;
        match &key {
            Self::Log(name) | Self::Leader(name) if check_name(name).is_err() => None,
            _ => Some(key),
        }
    }

    /// Returns the key that lists a ledger in its namespace.
    pub fn namespace_of(metadata: &LedgerMetadata) -> Self {
        Self::Namespace(metadata.namespace.clone(), metadata.ledger)
    }

    /// Parses the key of an entry of the metastore.
    pub(crate) fn of(found: &KeyValue) -> Result<Self, CatalogError> {
        Self::parse(&found.key).ok_or_else(|| CatalogError::corrupt(&found.key, "unknown key"))
    }

    /// Returns the ledger that the key belongs to.
    pub(crate) const fn ledger(&self) -> Option<LedgerId> {
        match self {
            Self::Ledger(ledger)
            | Self::Namespace(_, ledger)
            | Self::Replica(_, ledger)
            | Self::Intent(ledger)
            | Self::Deleted(ledger) => Some(*ledger),
            _ => None,
        }
    }

    /// Returns the id of the log that the key belongs to.
    ///
    /// A log's id is that of its first ledger. Returns `None` for keys without one, even if they have a log's name.
    pub const fn log_id(&self) -> Option<LedgerId> {
        match self {
            Self::Cursor(log, _)
            | Self::CursorOwner(log, _)
            | Self::Retention(log)
            | Self::CloseTimes(log)
            | Self::Roll(log)
            | Self::Options(log)
            | Self::Origin(log)
            | Self::Properties(log) => Some(*log),
            _ => None,
        }
    }

    /// Returns the bookie that the key belongs to.
    pub const fn bookie(&self) -> Option<BookieId> {
        match self {
            Self::Replica(bookie, _)
            | Self::Cookie(bookie)
            | Self::Registration(bookie)
            | Self::LastRegistration(bookie)
            | Self::Directory(bookie, _)
            | Self::Collected(bookie)
            | Self::Drain(bookie)
            | Self::AwaitedDrain(bookie)
            | Self::ReadOnly(bookie)
            | Self::Decommissioned(bookie) => Some(*bookie),
            _ => None,
        }
    }
}

impl From<Key> for String {
    fn from(key: Key) -> Self {
        Self::from(&key)
    }
}

impl From<&Key> for String {
    fn from(key: &Key) -> Self {
        // Enough for most keys, so that the text is allocated once.
        let mut text = Self::with_capacity(64);
        let _ = write!(text, "{key}");
        text
    }
}

impl Kind {
    /// Returns the prefix of the keys of this kind that have this first part.
    pub(crate) fn within(self, first: &impl Part) -> String {
        format!("{}{}/", self.prefix(), fmt::from_fn(|f| first.write_part(f)))
    }
}

/// A part of a key.
pub(crate) trait Part {
    fn write_part(&self, f: &mut Formatter<'_>) -> fmt::Result;
    fn parse_part(text: &str) -> Option<Self>
    where
        Self: Sized;
}

fn write_parts(f: &mut Formatter<'_>, parts: &[&dyn Part]) -> fmt::Result {
    for (index, part) in parts.iter().enumerate() {
        if index > 0 {
            f.write_str("/")?;
        }
        part.write_part(f)?;
    }
    Ok(())
}

impl Part for LedgerId {
    /// Has 16 digits, so that keys sort as numbers do.
    fn write_part(&self, f: &mut Formatter<'_>) -> fmt::Result {
        // Slicing a string of zeros is faster than `{:016}`, which writes each zero separately.
        let digits = self.get().checked_ilog10().unwrap_or(0) as usize + 1;
        write!(f, "{}{}", &"0000000000000000"[digits.min(16)..], self.get())
    }

    fn parse_part(text: &str) -> Option<Self> {
        Self::new(text.parse().ok()?)
    }
}

impl Part for Uuid {
    fn write_part(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }

    fn parse_part(text: &str) -> Option<Self> {
        Self::parse_str(text).ok()
    }
}

impl Part for BookieId {
    fn write_part(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.write_part(f)
    }

    fn parse_part(text: &str) -> Option<Self> {
        Uuid::parse_part(text).map(Self)
    }
}

impl Part for String {
    fn write_part(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }

    fn parse_part(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "00000000-0000-0000-0000-000000000005";

    /// Released versions have stored keys with these texts, so the texts must not change.
    #[test]
    fn keys_keep_their_text() {
        let (id, uuid) = (LedgerId::new(7).unwrap(), Uuid::from_u128(5));
        let (bookie, name) = (BookieId(uuid), || "logs/a".to_owned());
        let keys = [
            (Key::Ledger(id), "ledgers/ID"),
            (Key::Namespace("default".into(), id), "namespaces/default/ID"),
            (Key::Request(uuid), "requests/UUID"),
            (Key::Replica(bookie, id), "holdings/UUID/ID"),
            (Key::Deleted(id), "deleted/ID"),
            (Key::DeletedIds(id), "deleted-ids/ID"),
            (Key::Intent(id), "intents/ID"),
            (Key::Log(name()), "logs/logs/a:"),
            (Key::Leader(name()), "leaders/logs/a:"),
            (Key::Cursor(id, name()), "cursors/ID/logs/a"),
            (Key::CursorOwner(id, String::new()), "owners/ID/"),
            (Key::Retention(id), "retention/ID"),
            (Key::CloseTimes(id), "close-times/ID"),
            (Key::CloseTimesFrom, "close-times-from"),
            (Key::Roll(id), "rolls/ID"),
            (Key::Options(id), "options/ID"),
            (Key::Properties(id), "properties/ID"),
            (Key::Origin(id), "origins/ID"),
            (Key::Cookie(bookie), "bookies/UUID"),
            (Key::Registration(bookie), "registrations/UUID"),
            (Key::LastRegistration(bookie), "places/UUID"),
            (Key::Directory(bookie, uuid), "directories/UUID/UUID"),
            (Key::Collected(bookie), "collected/UUID"),
            (Key::Drain(bookie), "drains/UUID"),
            (Key::AwaitedDrain(bookie), "awaited-drains/UUID"),
            (Key::ReadOnly(bookie), "read-only/UUID"),
            (Key::Decommissioned(bookie), "decommissioned/UUID"),
            (Key::Access("*".into()), "access/*"),
            (Key::RepairSettings, "settings/repair"),
            (Key::Rebalance(uuid), "rebalances/UUID"),
            (Key::FirstLedger, "restored/first-ledger"),
            (Key::RetentionPaused, "restored/retention-paused"),
            (Key::BackupRevision, "restored/backup-revision"),
            (Key::MayLack, "restored/may-lack"),
            (Key::Eras, "restored/eras"),
            (Key::RolledBack, "restored/rolled-back"),
            (Key::AccessRestored(uuid), "restored/access/UUID"),
            (Key::AllRestored(uuid), "restored/archives/UUID"),
        ];
        assert_eq!(keys.iter().map(|(key, _)| key.kind()).collect::<Vec<_>>(), Kind::ALL);
        for (key, text) in keys {
            let text = text.replace("UUID", UUID).replace("ID", "0000000000000007");
            assert_eq!(key.to_string(), text);
            assert_eq!(Key::parse(&text), Some(key));
        }
    }

    #[test]
    fn a_key_has_only_one_text() {
        let unknown = ["", "any", "logs/a", "logs/:", "logs/a:b:", "settings/repairs", "holdings/"];
        let ids = ["retention/7", "retention/+000000000000007", "ledgers/0000000000000007/"];
        for text in unknown.into_iter().chain(ids) {
            assert_eq!(Key::parse(text), None, "{text}");
        }
        assert_eq!(Key::parse(&format!("bookies/{}", UUID.replace('-', ""))), None);
    }
}
