//! Named values: the options of a function, and the result of a call.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use inkfast::Bytes;

use crate::failure::Failure;
use crate::handles;
use crate::lock;
use crate::object::Object;

#[derive(Clone)]
pub(crate) enum Value {
    Number(u64),
    Bytes(Bytes),
    List(Vec<Self>),
    /// It gets a handle when it is first read.
    Object(Arc<dyn Object>),
    Absent,
}

/// The result of a call.
pub(crate) type Fields = Vec<(&'static str, Value)>;

/// The options that a caller has set.
#[derive(Default)]
pub(crate) struct OptionSet(Mutex<BTreeMap<String, Value>>);

/// A copy of some options, from which a function removes those that it knows.
pub(crate) struct Options(BTreeMap<String, Value>);

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Self {
        Self::Number(number as u64)
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Self {
        Self::Number(flag.into())
    }
}

impl From<Duration> for Value {
    fn from(duration: Duration) -> Self {
        Self::Number(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
    }
}

impl From<Bytes> for Value {
    fn from(bytes: Bytes) -> Self {
        Self::Bytes(bytes)
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Bytes(text.into())
    }
}

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Absent, Into::into)
    }
}

impl<T: Into<Self>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::List(items.into_iter().map(Into::into).collect())
    }
}

pub(crate) fn unix_time_ms(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis())
        .unwrap_or(u64::MAX)
}

impl Object for OptionSet {}

impl OptionSet {
    pub(crate) fn set(&self, name: &str, value: Value) {
        lock(&self.0).insert(name.to_owned(), value);
    }
}

impl Options {
    /// Passes a copy of the options to `read`, which removes those that it knows. Fails if any are left. The handle 0
    /// stands for no options.
    pub(crate) fn read<T>(
        handle: u64,
        read: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut options = Self(BTreeMap::new());
        if handle != 0 {
            options.0.clone_from(&lock(&handles::get::<OptionSet>(handle)?.0));
        }

        let value = read(&mut options)?;
        match options.0.keys().next() {
            Some(unread_name) => Err(Failure::invalid(format!(
                "the option `{unread_name}` is unknown, or conflicts with another"
            ))),
            None => Ok(value),
        }
    }

    pub(crate) fn number(&mut self, name: &str) -> Result<Option<u64>, Failure> {
        match self.0.remove(name) {
            Some(Value::Number(number)) => Ok(Some(number)),
            Some(_) => Err(Failure::invalid(format!("the option `{name}` must be a number"))),
            None => Ok(None),
        }
    }

    pub(crate) fn size(&mut self, name: &str) -> Result<Option<usize>, Failure> {
        Ok(self.number(name)?.map(|number| usize::try_from(number).unwrap_or(usize::MAX)))
    }

    pub(crate) fn flag(&mut self, name: &str) -> Result<bool, Failure> {
        Ok(self.optional_flag(name)?.unwrap_or(false))
    }

    pub(crate) fn optional_flag(&mut self, name: &str) -> Result<Option<bool>, Failure> {
        Ok(self.number(name)?.map(|number| number != 0))
    }

    pub(crate) fn duration(&mut self, name: &str) -> Result<Option<Duration>, Failure> {
        Ok(self.number(name)?.map(Duration::from_millis))
    }

    pub(crate) fn bytes(&mut self, name: &str) -> Result<Option<Bytes>, Failure> {
        match self.0.remove(name) {
            Some(Value::Bytes(bytes)) => Ok(Some(bytes)),
            Some(_) => Err(Failure::invalid(format!("the option `{name}` must be bytes"))),
            None => Ok(None),
        }
    }

    /// Removes all options, which must be bytes.
    pub(crate) fn all_bytes(&mut self) -> Result<BTreeMap<String, Bytes>, Failure> {
        let names: Vec<_> = self.0.keys().cloned().collect();
        names
            .into_iter()
            .map(|name| Ok((name.clone(), self.bytes(&name)?.unwrap_or_default())))
            .collect()
    }

    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, Failure> {
        let text = self.bytes(name)?.map(|bytes| String::from_utf8(bytes.into())).transpose();
        text.map_err(|_| Failure::invalid(format!("the option `{name}` must be UTF-8")))
    }
}
