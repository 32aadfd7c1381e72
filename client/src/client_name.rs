//! The name of a client.

use std::fmt;
use std::str::FromStr;

use inkfast_wire::check_label;

use crate::Error;

/// The name in a client's certificate: 1 to 63 characters from `a-z`, `0-9` and `-`. Parse it from text.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClientName([u8; 63]);

impl ClientName {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default().trim_end_matches('\0')
    }
}

impl FromStr for ClientName {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self, Error> {
        check_label(name).map_err(|error| Error::Invalid(error.to_string()))?;
        Ok(Self(std::array::from_fn(|index| name.as_bytes().get(index).copied().unwrap_or(0))))
    }
}

impl fmt::Display for ClientName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for ClientName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}
