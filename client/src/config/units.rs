//! Durations with units, as written in configuration files and flags.

use std::time::Duration;

use serde::de::Error;
use serde::{Deserialize, Deserializer};

const UNITS_MS: [(&str, u64); 7] = [
    ("ms", 1),
    ("s", 1000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", DAY_MS),
    ("w", 7 * DAY_MS),
    ("y", 365 * DAY_MS),
];
const DAY_MS: u64 = 86_400_000;

/// Parses a duration: a whole number with the unit `ms`, `s`, `m`, `h`, `d`, `w` or `y` (365 days). A number
/// without a unit means seconds.
///
/// ```
/// use std::time::Duration;
///
/// assert_eq!(inkfast::config::parse_duration("250ms"), Ok(Duration::from_millis(250)));
/// assert_eq!(inkfast::config::parse_duration("5m"), Ok(Duration::from_secs(300)));
/// ```
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let digit_count = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digit_count);
    let unit = if unit.is_empty() { "s" } else { unit };
    let unit_ms = UNITS_MS.iter().find(|(name, _)| *name == unit).map(|(_, ms)| *ms);

    // The number and the total in days must each fit into a `u32`, so that sums of durations and times do not overflow.
    let number = number.parse::<u32>().ok();
    let ms = number.zip(unit_ms).and_then(|(number, unit_ms)| unit_ms.checked_mul(number.into()));
    match ms {
        Some(ms) if ms / DAY_MS <= u32::MAX.into() => Ok(Duration::from_millis(ms)),
        _ => Err(format!(
            "`{text}` is not a valid duration: use a number with a unit, such as 250ms, 30s, 5m, 2h, 7d, 2w or 1y; \
             a bare number means seconds"
        )),
    }
}

/// Deserializes the duration of a configuration key: a string for [`parse_duration`], or a number of seconds.
/// Errors name the key.
pub fn read_duration<'de, D: Deserializer<'de>>(key: &str, from: D) -> Result<Duration, D::Error> {
    let value = match toml::Value::deserialize(from)? {
        toml::Value::String(text) => text,
        other => other.to_string(),
    };
    parse_duration(&value).map_err(|error| D::Error::custom(format!("`{key}`: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        for (text, ms) in [
            ("250ms", 250),
            ("30s", 30_000),
            ("30", 30_000),
            ("0", 0),
            ("5m", 300_000),
            ("2w", 14 * DAY_MS),
            ("1y", 365 * DAY_MS),
            ("2h", 7_200_000),
            ("7d", 604_800_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn other_texts_are_refused_with_examples() {
        for text in ["", "s", "-1", "+1", "1.5s", "5 s", "5S", "5min", "5sm", "4294967296", "soon"]
        {
            let error = parse_duration(text).unwrap_err();
            assert!(error.starts_with(&format!("`{text}` is not a valid duration")), "{error}");
            assert!(error.contains("250ms"), "{error}");
        }
    }
}
