//! Durations with units, as written in configuration files and flags.

use std::time::Duration;

use serde::de::Error;
use serde::{Deserialize, Deserializer};

const DAY_MS: u64 = 86_400_000;

/// Parses a duration: a number with the unit `ms`, `s`, `m`, `h`, `d`, `w` or `y` (365 days). Only 0 needs
/// no unit. The forms `1h30m`, `1.5d`, `90min` and `7 days` work too.
///
/// ```
/// use std::time::Duration;
///
/// assert_eq!(inkfast::config::parse_duration("250ms"), Ok(Duration::from_millis(250)));
/// assert_eq!(inkfast::config::parse_duration("5m"), Ok(Duration::from_secs(300)));
/// ```
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let ms = match text {
        "" => None,
        "0" => Some(0),
        _ => sum_ms(text),
    };
    // The total in days must fit into a `u32`, so that sums of durations and times do not overflow.
    match ms {
        Some(ms) if ms / DAY_MS <= u32::MAX.into() => Ok(Duration::from_millis(ms)),
        _ => Err(format!(
            "`{text}` is not a valid duration: use a number with a unit, such as 250ms, 30s, 5m, 2h, 7d, 2w or 1y"
        )),
    }
}

/// Adds up terms such as `1h` and `30m`, whose units must descend.
fn sum_ms(mut text: &str) -> Option<u64> {
    let mut total_ms = 0_u64;
    let mut previous_unit_ms = u64::MAX;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic)?);
        let (unit, rest) = rest.split_at(rest.bytes().take_while(u8::is_ascii_alphabetic).count());
        let unit_ms = unit_ms(unit).filter(|unit_ms| *unit_ms < previous_unit_ms)?;
        // In `1y6m`, the second unit is probably meant as months.
        if unit == "m" && previous_unit_ms == 365 * DAY_MS {
            return None;
        }
        total_ms = total_ms.checked_add(term_ms(number.trim(), unit_ms)?)?;
        previous_unit_ms = unit_ms;
        text = rest;
    }
    Some(total_ms)
}

/// Multiplies a unit by a decimal number. The result must be a whole number of milliseconds.
fn term_ms(number: &str, unit_ms: u64) -> Option<u64> {
    if !number.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    // In many countries, `1.000d` means a thousand days.
    if fraction.len() == 3 && whole != "0" {
        return None;
    }
    let digits: u32 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u64.checked_pow(fraction.len().try_into().ok()?)?;
    let product = unit_ms.checked_mul(digits.into())?;
    product.is_multiple_of(divisor).then_some(product / divisor)
}

/// Upper case is refused, because `M` may mean months.
fn unit_ms(unit: &str) -> Option<u64> {
    match unit {
        "ms" | "msec" | "millisecond" | "milliseconds" => Some(1),
        "s" | "sec" | "secs" | "second" | "seconds" => Some(1000),
        "m" | "min" | "mins" | "minute" | "minutes" => Some(60_000),
        "h" | "hr" | "hrs" | "hour" | "hours" => Some(3_600_000),
        "d" | "day" | "days" => Some(DAY_MS),
        "w" | "week" | "weeks" => Some(7 * DAY_MS),
        "y" | "year" | "years" => Some(365 * DAY_MS),
        _ => None,
    }
}

/// Deserializes the duration of a configuration key: a string for [`parse_duration`]. Errors name the key.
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
            ("0.250s", 250),
            ("0", 0),
            ("5m", 300_000),
            ("2w", 14 * DAY_MS),
            ("1y", 365 * DAY_MS),
            ("2h", 7_200_000),
            ("7d", 604_800_000),
            ("7 days", 604_800_000),
            ("168h0m0s", 604_800_000),
            ("1h 30m", 5_400_000),
            ("90min", 5_400_000),
            ("1.5h", 5_400_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn other_texts_are_refused_with_examples() {
        for text in [
            "",
            "s",
            "-1",
            "+1",
            "1.5",
            "1,5s",
            "7",
            "1.000d",
            "604.800s",
            "0.1ms",
            "1h30",
            "1m2d",
            "1y6m",
            "5S",
            "5sm",
            "4294967296s",
            "soon",
        ] {
            let error = parse_duration(text).unwrap_err();
            assert!(error.starts_with(&format!("`{text}` is not a valid duration")), "{error}");
            assert!(error.contains("250ms"), "{error}");
        }
    }
}
