//! Parses the keys and values that an application stores: the properties of a log, and the custom metadata of a ledger.

/// Parses an argument of the form `NAME=VALUE`.
pub(crate) fn parse_key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("use NAME=VALUE, such as schema=7".to_owned()),
    }
}
