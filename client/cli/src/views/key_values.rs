//! Keys and values that an application stores: the properties of a log, and the custom metadata of a ledger.

use std::collections::BTreeMap;
use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use inkfast::Bytes;
use serde::Serialize;

use crate::output::escaped;

/// The printed keys and values.
#[derive(Serialize)]
pub(crate) struct KeyValuesView(BTreeMap<String, ValueView>);

/// The names of the variants are part of the JSON output.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum ValueView {
    Text(String),
    /// The value is not UTF-8.
    Base64(String),
}

impl KeyValuesView {
    pub(crate) fn new(values: BTreeMap<String, Bytes>) -> Self {
        let view = |value: Bytes| match std::str::from_utf8(&value) {
            Ok(text) => ValueView::Text(text.to_owned()),
            Err(_) => ValueView::Base64(BASE64_STANDARD.encode(&value)),
        };
        Self(values.into_iter().map(|(name, value)| (name, view(value))).collect())
    }

    /// Returns the text, in which each key begins a new line with this label.
    pub(crate) fn lines(&self, label: &str) -> impl fmt::Display {
        fmt::from_fn(move |f| {
            for (name, value) in &self.0 {
                write!(f, "\n{label}{}=", escaped(name))?;
                match value {
                    ValueView::Text(text) => write!(f, "{}", escaped(text))?,
                    ValueView::Base64(text) => write!(f, "{text} (base64)")?,
                }
            }
            Ok(())
        })
    }
}
