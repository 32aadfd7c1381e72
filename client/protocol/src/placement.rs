//! The placement rule of a ledger, as it is stored. The client library decides which ensembles satisfy it.
//!
//! The rule is stored in the ledger's custom metadata.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

use crate::LedgerMetadata;

const STRICT_RACKS: &str = "inkfast.strict_racks";
const SURVIVE_RACK_LOSS: &str = "inkfast.survive_rack_loss";
const GROUP: &str = "inkfast.group";
/// The keys of the custom metadata that hold the rule.
pub(crate) const KEYS: [&str; 3] = [STRICT_RACKS, SURVIVE_RACK_LOSS, GROUP];

/// The maximum length of a group's name.
const GROUP_BYTES_MAX: usize = 32;

/// What the ensembles of a ledger must satisfy. By default, they consist of bookies without a group, and are spread
/// over the racks as widely as possible.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Placement {
    /// Every write set spans at least two racks. Bookies without a rack label count as one rack.
    pub strict_racks: bool,
    /// All bookies have a rack label, and no rack has an ack quorum of any write set.
    pub survive_rack_loss: bool,
    /// The group of all bookies.
    pub group: Option<Group>,
}

/// The name of a group of bookies: 1 to 32 ASCII letters, digits, dots, dashes or underscores.
///
/// A bookie that is started with a group stores only the logs and ledgers of that group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Group([u8; GROUP_BYTES_MAX]);

impl Placement {
    /// Reads the rule from custom metadata.
    pub fn of_custom(custom: &BTreeMap<String, Bytes>) -> Self {
        Self {
            strict_racks: custom.contains_key(STRICT_RACKS),
            survive_rack_loss: custom.contains_key(SURVIVE_RACK_LOSS),
            group: custom.get(GROUP).and_then(|name| str::from_utf8(name).ok()?.parse().ok()),
        }
    }

    /// Returns custom metadata with this rule instead of any other.
    pub fn added_to(self, mut custom: BTreeMap<String, Bytes>) -> BTreeMap<String, Bytes> {
        custom.retain(|key, _| !KEYS.contains(&key.as_str()));

        // A flag is set by the presence of its key, so its value is empty.
        if self.strict_racks {
            custom.insert(STRICT_RACKS.to_owned(), Bytes::new());
        }
        if self.survive_rack_loss {
            custom.insert(SURVIVE_RACK_LOSS.to_owned(), Bytes::new());
        }
        if let Some(group) = self.group {
            custom.insert(GROUP.to_owned(), group.to_string().into());
        }
        custom
    }

    /// Returns the custom metadata of a ledger that has only this rule.
    pub fn to_custom(self) -> BTreeMap<String, Bytes> {
        self.added_to(BTreeMap::new())
    }
}

impl LedgerMetadata {
    /// Returns the ledger's placement rule.
    #[doc(hidden)]
    pub fn placement(&self) -> Placement {
        Placement::of_custom(&self.custom)
    }
}

impl Group {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default().trim_end_matches('\0')
    }
}

impl FromStr for Group {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        if !(1..=GROUP_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(format!(
                "invalid group {name:?}: use 1 to {GROUP_BYTES_MAX} ASCII letters, digits, dots, dashes or \
                 underscores"
            ));
        }

        // The name is padded with zeros to a fixed size, so that a group is `Copy`.
        let mut bytes = [0; GROUP_BYTES_MAX];
        bytes[..name.len()].copy_from_slice(name.as_bytes());
        Ok(Self(bytes))
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_replaces_the_earlier_one_and_keeps_the_keys_of_the_application() {
        let own = BTreeMap::from([("purpose".to_owned(), Bytes::from("a test"))]);
        let group = Some("fast-ssd".parse().unwrap());
        let rule = Placement { strict_racks: true, survive_rack_loss: true, group };
        let custom = rule.added_to(own.clone());
        assert_eq!(Placement::of_custom(&custom), rule);
        assert_eq!(custom["inkfast.group"], "fast-ssd");
        assert_eq!(Placement::default().added_to(custom), own);
    }

    #[test]
    fn group_names_are_validated() {
        let longest = "x".repeat(GROUP_BYTES_MAX);
        assert_eq!(longest.parse::<Group>().unwrap().as_str(), longest);
        for name in ["", "a b", "a,b", "a\0", "\u{e4}", &format!("{longest}x")] {
            assert!(name.parse::<Group>().is_err(), "{name:?}");
        }
    }
}
