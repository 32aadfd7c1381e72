//! A record of a log or an entry of a ledger, as JSON.

use base64::prelude::{BASE64_STANDARD, Engine};
use inkfast::Record;
use inkfast::ledger::EntryHeader;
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
    #[serde(flatten)]
    payload: PayloadView<'a>,
}

/// An entry as JSON. The field names are part of the output.
#[derive(Serialize)]
pub(crate) struct EntryView<'a> {
    entry: u64,
    time_ms: u64,
    #[serde(flatten)]
    payload: PayloadView<'a>,
}

#[derive(Serialize)]
struct PayloadView<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a str>,
    /// In place of `text`, if the payload is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

impl<'a> RecordView<'a> {
    pub(crate) fn new(record: &'a Record) -> Self {
        Self::of(record, None, &record.bytes)
    }

    /// Describes `bytes`, which are the whole record, or else the command with the number `index` in a batch record.
    pub(crate) fn of(record: &Record, index: Option<usize>, bytes: &'a [u8]) -> Self {
        Self {
            position: record.position,
            epoch: record.epoch,
            time_ms: to_unix_ms(record.time),
            index,
            payload: PayloadView::new(bytes),
        }
    }
}

impl<'a> EntryView<'a> {
    pub(crate) fn new(header: &EntryHeader, payload: &'a [u8]) -> Self {
        Self {
            entry: header.entry.get(),
            time_ms: header.written_at_ms,
            payload: PayloadView::new(payload),
        }
    }
}

impl<'a> PayloadView<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        let text = std::str::from_utf8(bytes).ok();
        Self { text, base64: text.is_none().then(|| BASE64_STANDARD.encode(bytes)) }
    }
}
