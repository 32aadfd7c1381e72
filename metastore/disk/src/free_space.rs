//! Free-space watermarks, which decide what a server rejects as its disk fills up.

use std::str::FromStr;

/// The free disk space below which a server rejects new writes.
///
/// The server accepts them again above 1.4 times this threshold. Below a quarter of it, the server
/// rejects every request that needs space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MinFree {
    /// A number of bytes; 0 disables the threshold.
    Bytes(u64),
    /// A percentage of the capacity.
    Percent(u8),
}

impl FromStr for MinFree {
    type Err = String;

    /// Parses a [size](parse_bytes), or a percentage of the capacity such as `5%`.
    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = match text.strip_suffix('%') {
            Some(percent) => percent.parse().ok().filter(|it| *it <= 100).map(Self::Percent),
            None => parse_bytes(text).ok().map(Self::Bytes),
        };
        parsed.ok_or_else(|| {
            format!("'{text}' is neither a size such as 16GiB nor a percentage such as 5%")
        })
    }
}

/// Parses a human-readable size: a number of bytes, or a number with a unit such as `64MiB`, `64 MB` or
/// `1.5G`. `KB` is 1000 bytes, and `K`, `Ki` and `KiB` are 1024.
///
/// ```
/// assert_eq!(inkfast_disk::parse_bytes("64MiB"), Ok(64 << 20));
/// assert_eq!(inkfast_disk::parse_bytes("1 kB"), Ok(1000));
/// ```
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let digit_count =
        text.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
    let (number, unit) = text.split_at(digit_count);
    let unit = unit.trim_start().to_ascii_lowercase();
    let invalid =
        || format!("`{text}` is not a valid size: use a number of bytes, or a unit as in 64MiB");

    let unit_bytes: u64 = match unit.as_str() {
        "" | "b" => 1,
        "k" | "ki" | "kib" => 1 << 10,
        "m" | "mi" | "mib" => 1 << 20,
        "g" | "gi" | "gib" => 1 << 30,
        "t" | "ti" | "tib" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return Err(invalid()),
    };

    // In `1.000MB`, the point may separate thousands.
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let divisor = match fraction.len() {
        0 => 1,
        1 if unit_bytes > 1 => 10,
        2 if unit_bytes > 1 => 100,
        _ => return Err(invalid()),
    };
    let digits: u64 = format!("{whole}{fraction}").parse().map_err(|_| invalid())?;
    digits.checked_mul(unit_bytes).map(|bytes| bytes / divisor).ok_or_else(invalid)
}

impl MinFree {
    /// Returns the number of bytes for a file system of this capacity.
    pub const fn bytes(self, capacity_bytes: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => capacity_bytes / 100 * percent as u64,
        }
    }
}

/// How much free space a server has, relative to its [`Watermarks`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceLevel {
    /// All requests are accepted.
    #[default]
    Plenty,
    /// Only requests that keep the cluster working may use more space.
    Low,
    /// Only requests that need no more space are accepted.
    Full,
}

impl SpaceLevel {
    /// Returns the next level at this amount of free space.
    #[must_use]
    pub const fn next(self, free_bytes: u64, watermarks: Watermarks) -> Self {
        match self {
            _ if free_bytes < watermarks.full_below => Self::Full,
            _ if free_bytes > watermarks.plenty_above => Self::Plenty,
            Self::Plenty if free_bytes >= watermarks.low_below => Self::Plenty,
            Self::Full if free_bytes < watermarks.low_below => Self::Full,
            _ => Self::Low,
        }
    }
}

/// The free bytes at which the level changes.
#[derive(Clone, Copy, Debug)]
pub struct Watermarks {
    /// Above this, the level is `Plenty`.
    pub plenty_above: u64,
    /// Below this, `Plenty` becomes `Low`. At or above it, `Full` becomes `Low`.
    pub low_below: u64,
    /// Below this, the level is `Full`.
    pub full_below: u64,
}

impl Watermarks {
    /// Returns the watermarks for a server that rejects new writes below `low_below` free bytes.
    pub const fn new(low_below: u64) -> Self {
        Self {
            plenty_above: low_below.saturating_add(low_below / 5 * 2),
            low_below,
            full_below: low_below / 4,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units() {
        for (text, bytes) in [
            ("0", 0),
            ("123", 123),
            ("123B", 123),
            ("64MiB", 64 << 20),
            ("64 MB", 64_000_000),
            ("64m", 64 << 20),
            ("2k", 2048),
            ("512Mi", 512 << 20),
            ("1.5GiB", 3 << 29),
            ("1 TiB", 1 << 40),
        ] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for text in [
            "",
            "B",
            "MiB",
            "-1",
            "1.5",
            "1.000MB",
            "1..5G",
            "1X",
            "1GiBs",
            "1iB",
            "99999999999T",
            "\u{e9}",
        ] {
            assert!(parse_bytes(text).unwrap_err().contains(&format!("`{text}`")), "{text}");
        }
    }

    #[test]
    fn min_free_is_parsed_from_bytes_or_a_percentage() {
        assert_eq!("123".parse(), Ok(MinFree::Bytes(123)));
        assert_eq!("100%".parse(), Ok(MinFree::Percent(100)));
        assert_eq!("5G".parse(), Ok(MinFree::Bytes(5 << 30)));
        for text in ["", "%", "101%", "-1", "5 %", "5X", "0.5%"] {
            let error = text.parse::<MinFree>().unwrap_err();
            assert!(error.contains(&format!("'{text}'")), "{error}");
        }
    }
}
