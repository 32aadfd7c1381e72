//! The notation of the scripts: `b0` is a bookie, a refusal is written by its name, and `none`
//! stands for a missing entry id.

use std::str::FromStr;

use inkfast_protocol::{
    BookieId, EntryId, Fragment, LedgerMetadata, LedgerState, Refusal, RunSlice,
};

use crate::fixtures::bookie;

/// The number of bookies that a script can name.
const BOOKIES: usize = 16;

/// A bookie, `b0` to `b15`.
pub(crate) struct BookieArg(pub(crate) BookieId);

impl FromStr for BookieArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = text.strip_prefix('b').and_then(|number| number.parse().ok());
        let number = number.filter(|number| *number < BOOKIES).ok_or("a bookie is b0 to b15")?;
        Ok(Self(bookie(number)))
    }
}

/// A bookie for a place, such as `2/b3`.
pub(crate) struct PlacedBookie(pub(crate) usize, pub(crate) BookieId);

impl FromStr for PlacedBookie {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (place, bookie) = text.split_once('/').ok_or("expected PLACE/BOOKIE, such as 2/b3")?;
        let place = place.parse().map_err(|_| format!("'{place}' is not a place"))?;
        Ok(Self(place, bookie.parse::<BookieArg>()?.0))
    }
}

/// A bookie's refusal.
pub(crate) struct RefusalArg(pub(crate) Refusal);

impl FromStr for RefusalArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self(match text {
            "absent" => Refusal::Absent,
            "no-answer" => Refusal::Unknown("no answer".to_owned()),
            "unknown" => Refusal::Unknown("index being rebuilt".to_owned()),
            "corrupt" => Refusal::Corrupt("bad checksum".to_owned()),
            "fenced" => Refusal::Fenced,
            "deleted" => Refusal::Deleted,
            "other-writer" => Refusal::OtherWriter,
            "conflict" => Refusal::Conflict,
            "read-only" => Refusal::ReadOnly("disk full".to_owned()),
            "bad-request" => Refusal::BadRequest("nonsense".to_owned()),
            _ => return Err(format!("'{text}' is not a refusal")),
        }))
    }
}

/// Replaces the ids of bookies in a message by their short names.
pub(crate) fn with_short_names(message: &impl ToString) -> String {
    let numbered = |text: String, number| {
        let id = bookie(number);
        text.replace(&format!("bookie {id}"), &format!("b{number}"))
            .replace(&id.to_string(), &format!("b{number}"))
    };
    (0..BOOKIES).fold(message.to_string(), numbered)
}

/// Formats an entry id that may be missing.
pub(crate) fn entry_or_none(entry: Option<EntryId>) -> String {
    entry.map_or_else(|| "none".to_owned(), |entry| entry.to_string())
}

/// Formats a ledger's state, its fragments, and its custom note.
pub(crate) fn describe(metadata: &LedgerMetadata) -> String {
    let state = match metadata.state {
        LedgerState::Open => "open".to_owned(),
        LedgerState::InRecovery => "in recovery".to_owned(),
        LedgerState::Closed { last, length } => {
            format!("closed (last {}, {length} bytes)", entry_or_none(last))
        }
    };
    let fragments: Vec<_> = metadata.fragments.iter().map(fragment).collect();
    let note = metadata.custom.get("note").map(|note| String::from_utf8_lossy(note));
    let note = note.map_or_else(String::new, |note| format!(", note \"{note}\""));
    format!("{state}, {}{note}", fragments.join(" "))
}

fn fragment(fragment: &Fragment) -> String {
    let ensemble: Vec<_> = fragment.ensemble.iter().map(with_short_names).collect();
    format!("{}:[{}]", fragment.first, ensemble.join(" "))
}

/// Formats the delivery of entries.
pub(crate) fn delivery(entries: &RunSlice) -> String {
    let ids: Vec<_> = entries.entries().map(|entry| entry.id().to_string()).collect();
    format!("deliver {}\n", ids.join(" "))
}
