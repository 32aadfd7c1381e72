//! The names in a bucket. They are part of the stored format.
//!
//! ```text
//! archive                                                            the marker
//! logs/<name>/<cluster id>-<log id>/<first>-<end>-<epoch>-<BLAKE3>   an object
//! logs/<name>/<cluster id>-<log id>/0-epoch-<epoch>-<first>          an empty object that marks a divergence
//! trims/<name>/<cluster id>-<log id>/<first>-<end>                   an empty object that notes a trim
//! trims/<name>/gaps/<position>                                       an empty object that notes a gap
//! ```
//!
//! Numbers have 20 digits. In `<name>`, each byte other than `a-z0-9_-` is `=` and two hexadecimal digits. A longer name
//! than 180 bytes is cut there, and `=-` and the BLAKE3 hash of the log's name follow.

use std::fmt::{self, Write};

use inkfast::internal::LogIdentity;
use uuid::Uuid;

pub(crate) const MARKER: &str = "archive";
pub(crate) const LOGS: &str = "logs";
/// The notes of trims are outside [`LOGS`], which has only objects with records.
const TRIMS: &str = "trims";
const NAME_BYTES_MAX: usize = 180;
const EPOCH_START: &str = "0-epoch-";
const CUT: &str = "=-";

/// The name of an object in its log's folder. Names are ordered by their first position.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectName {
    /// The position of the first record.
    pub first: u64,
    /// The position after the last record.
    pub end: u64,
    /// The epoch of all records.
    pub epoch: u64,
    pub(crate) hash: String,
}

/// A marker for the first position of an epoch that overlaps the records of a lower epoch. Its name sorts before the
/// names of all objects, so a reader finds it without listing the whole folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EpochStart {
    pub(crate) epoch: u64,
    pub(crate) first: u64,
}

impl EpochStart {
    /// Parses `0-epoch-<epoch>-<first>`. Returns `None` for any other name.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (epoch, first) = text.strip_prefix(EPOCH_START)?.split_once('-')?;
        Some(Self { epoch: epoch.parse().ok()?, first: first.parse().ok()? })
    }
}

impl fmt::Display for EpochStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{EPOCH_START}{:020}-{:020}", self.epoch, self.first)
    }
}

/// A first position that a log has had. Notes and their names are ordered by that position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TrimNote {
    pub(crate) first: u64,
    /// A position after all records that were confirmed at the time of the trim.
    pub(crate) end: u64,
}

impl TrimNote {
    /// The note that is true of every log. It shows that the log's archiver notes trims.
    pub(crate) const UNTRIMMED: Self = Self { first: 0, end: 0 };

    /// Parses `<first>-<end>`. Returns `None` for any other name.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (first, end) = text.split_once('-')?;
        let note = Self { first: first.parse().ok()?, end: end.parse().ok()? };
        // The round trip rejects numbers that do not have 20 digits.
        if note.first <= note.end && note.to_string() == text { Some(note) } else { None }
    }
}

impl fmt::Display for TrimNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:020}", self.first, self.end)
    }
}

impl ObjectName {
    /// Returns the text that sorts directly before the objects or notes that begin at a position.
    pub(crate) fn prefix(first: u64) -> String {
        format!("{first:020}")
    }

    /// Returns none for a name that no archiver gives an object.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let first = parts.next()?.parse().ok()?;
        let end = parts.next()?.parse().ok()?;
        let epoch = parts.next()?.parse().ok()?;
        let hash = parts.next()?;
        let is_hash = hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_hash || first >= end {
            return None;
        }

        // The round trip rejects further parts, and numbers that do not have 20 digits.
        let name = Self { first, end, epoch, hash: hash.to_owned() };
        (name.to_string() == text).then_some(name)
    }

    /// Returns the object's path in the bucket.
    pub fn path(&self, log: &LogIdentity) -> String {
        format!("{}/{self}", folder(log))
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, end, epoch, hash } = self;
        write!(f, "{first:020}-{end:020}-{epoch:020}-{hash}")
    }
}

/// Returns whether a name may be that of a renamed object: it has two numbers of 20 digits, and a folder's id has one.
pub(crate) fn resembles_object(name: &str) -> bool {
    name.split(|it: char| !it.is_ascii_digit()).filter(|digits| digits.len() >= 20).count() > 1
}

/// Returns the BLAKE3 hash in hexadecimal digits.
pub(crate) fn hash(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_string()
}

/// Returns the path of the folder with a log's objects.
pub fn folder(log: &LogIdentity) -> String {
    format!("{LOGS}/{}/{}", escape(&log.name), folder_id(log))
}

/// Returns the path of the folder with the notes of a log's trims.
pub(crate) fn trims_folder(log: &LogIdentity) -> String {
    format!("{TRIMS}/{}/{}", escape(&log.name), folder_id(log))
}

/// Returns the path of the folder with the notes of gaps, for all logs that have had a name.
pub(crate) fn gaps_folder(name: &str) -> String {
    format!("{TRIMS}/{}/gaps", escape(name))
}

/// Returns the last part of the path of a log's folder, which tells logs of one name apart.
pub fn folder_id(log: &LogIdentity) -> String {
    format!("{}-{:020}", log.cluster, log.id)
}

/// Parses a result of `folder_id` into the ids of the cluster and of the log.
pub(crate) fn parse_folder_id(text: &str) -> Option<(Uuid, u64)> {
    let (cluster, id) = text.rsplit_once('-')?;
    let log =
        LogIdentity { name: String::new(), cluster: cluster.parse().ok()?, id: id.parse().ok()? };
    (folder_id(&log) == text).then_some((log.cluster, log.id))
}

/// Encodes a log's name as the name of a folder. A long name is truncated, and gets its hash as a suffix. For example,
/// `app/orders` becomes `app=2forders`.
pub(crate) fn escape(name: &str) -> String {
    let mut escaped = String::new();
    for byte in name.bytes() {
        match byte {
            b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' => escaped.push(char::from(byte)),
            _ => write!(escaped, "={byte:02x}").expect("a string grows"),
        }
    }
    if escaped.len() > NAME_BYTES_MAX {
        escaped = format!("{}{CUT}{}", &escaped[..NAME_BYTES_MAX], hash(name.as_bytes()));
    }
    escaped
}

/// Returns the name of a log. Returns none if it was cut, or is not a result of [`escape`].
pub(crate) fn unescape(escaped: &str) -> Option<String> {
    let mut parts = escaped.split('=');
    let mut name = parts.next()?.as_bytes().to_vec();
    // Each further part follows a `=`, so it begins with the two digits of an escaped byte.
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        name.push(u8::from_str_radix(digits, 16).ok()?);
        name.extend(rest.bytes());
    }

    // The round trip rejects other spellings, such as `=61` for `a`.
    String::from_utf8(name).ok().filter(|name| escape(name) == escaped)
}

/// Returns whether an escaped name was truncated. Only the log's objects then have the whole name.
pub(crate) fn is_cut(escaped: &str) -> bool {
    let hash = escaped.get(NAME_BYTES_MAX..).and_then(|rest| rest.strip_prefix(CUT));
    hash.is_some_and(|hash| blake3::Hash::from_hex(hash).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_has_a_folder_of_its_own() {
        for (name, escaped) in
            [("a-1_b", "a-1_b"), ("A/..", "=41=2f=2e=2e"), ("=\u{e9}", "=3d=c3=a9")]
        {
            assert_eq!(
                (escape(name).as_str(), unescape(escaped).as_deref()),
                (escaped, Some(name))
            );
        }
        let [one, other] = ["a", "b"].map(|last| escape(&("X".repeat(254) + last)));
        assert!(one != other && one.len() <= 255 && is_cut(&one) && unescape(&one).is_none());
        assert!(!is_cut(&(one + ".old")));
        assert_eq!([unescape("A"), unescape("=61"), unescape("=4")], [None, None, None]);
    }

    #[test]
    fn other_files_are_no_objects() {
        let name = ObjectName { first: 1, end: 2, epoch: 3, hash: hash(b"") };
        assert_eq!(ObjectName::parse(&name.to_string()), Some(name.clone()));
        let empty = ObjectName { end: 1, ..name.clone() };
        for text in
            [format!("{name}.part"), format!("{name}-1"), format!("0{name}"), empty.to_string()]
        {
            assert_eq!(ObjectName::parse(&text), None, "{text}");
        }
    }
}
