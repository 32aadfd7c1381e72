//! A record, as JSON.

use base64::prelude::{BASE64_STANDARD, Engine};
use inkfast::Record;
use serde::Serialize;

use crate::output::to_unix_ms;

/// A record as JSON. The field names are part of the output.
#[derive(Serialize)]
pub(crate) struct RecordView<'a> {
    position: u64,
    epoch: u64,
    time_ms: u64,
    /// The index of a command in its record.
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a str>,
    /// In place of `text`, if the record is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

impl<'a> RecordView<'a> {
    pub(crate) fn new(record: &'a Record) -> Self {
        Self::of(record, None, &record.bytes)
    }

    /// Describes `bytes`, which are the whole record, or else the command with the number `index` in a batch record.
    pub(crate) fn of(record: &Record, index: Option<usize>, bytes: &'a [u8]) -> Self {
        let text = std::str::from_utf8(bytes).ok();
        Self {
            position: record.position,
            epoch: record.epoch,
            time_ms: to_unix_ms(record.time),
            index,
            text,
            base64: text.is_none().then(|| BASE64_STANDARD.encode(bytes)),
        }
    }
}
