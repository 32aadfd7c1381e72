//! The properties of a log, which `inkfast log options` prints and changes.

use std::collections::BTreeMap;
use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use inkfast::{Bytes, Error, Log};
use serde::Serialize;

use crate::output::{escaped, note};

/// How often a change is tried while other clients change the properties too.
const TRIES_MAX: usize = 10;

#[derive(clap::Args)]
pub(super) struct PropertyChanges {
    /// Sets a property, which the application stores with the log. Repeat it for several
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_property)]
    property: Vec<(String, String)>,
    /// Deletes a property. Repeat it for several
    #[arg(long, value_name = "NAME")]
    delete_property: Vec<String>,
}

/// The printed properties.
#[derive(Serialize)]
pub(crate) struct PropertiesView(BTreeMap<String, ValueView>);

/// The names of the variants are part of the JSON output.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum ValueView {
    Text(String),
    /// The value is not UTF-8.
    Base64(String),
}

impl PropertyChanges {
    pub(super) const fn is_empty(&self) -> bool {
        self.property.is_empty() && self.delete_property.is_empty()
    }

    /// Applies the changes, and returns all resulting properties of the log. A dry run does not store them.
    pub(super) async fn apply(&self, log: &Log, is_dry_run: bool) -> Result<PropertiesView, Error> {
        let mut tries = 0;
        loop {
            let mut properties = log.properties().await?;
            let old_values = properties.values.clone();

            for name in &self.delete_property {
                let removed = properties.values.remove(name);
                if removed.is_none() {
                    note(format_args!("warning: log {} has no property {name:?}", log.name()));
                }
            }
            for (name, value) in &self.property {
                properties.values.insert(name.clone(), value.clone().into());
            }
            properties.check_size()?;

            if !is_dry_run && properties.values != old_values {
                tries += 1;
                match log.set_properties(&mut properties).await {
                    // Another client has changed the properties since the read above, so start from its values.
                    Err(Error::PropertiesChanged(_)) if tries < TRIES_MAX => continue,
                    outcome => outcome?,
                }
            }
            return Ok(PropertiesView::new(properties.values));
        }
    }
}

impl PropertiesView {
    pub(crate) fn new(values: BTreeMap<String, Bytes>) -> Self {
        let view = |value: Bytes| match std::str::from_utf8(&value) {
            Ok(text) => ValueView::Text(text.to_owned()),
            Err(_) => ValueView::Base64(BASE64_STANDARD.encode(&value)),
        };
        Self(values.into_iter().map(|(name, value)| (name, view(value))).collect())
    }
}

/// Each property begins a new line.
impl fmt::Display for PropertiesView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, value) in &self.0 {
            write!(f, "\nproperty       {}=", escaped(name))?;
            match value {
                ValueView::Text(text) => write!(f, "{}", escaped(text))?,
                ValueView::Base64(text) => write!(f, "{text} (base64)")?,
            }
        }
        Ok(())
    }
}

fn parse_property(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("use NAME=VALUE, such as schema=7".to_owned()),
    }
}
