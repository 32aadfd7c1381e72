//! The library's log messages.

use std::fmt::{self, Write};
use std::sync::Arc;

use futures::stream;
use inkfast::Bytes;
use tokio::sync::broadcast::{self, error::RecvError};
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::call::{Call, Started};
use crate::failure::Failure;
use crate::fields::Value;
use crate::object::Freed;
use crate::process::{process, without_fork};
use crate::reader::{Item, Reader, Source};
use crate::session::Threads;

/// How many messages are kept for a reader.
const MESSAGES_MAX: usize = 1000;
/// The levels, numbered from 1.
const LEVELS: [Level; 3] = [Level::ERROR, Level::WARN, Level::INFO];
const WARN: u64 = 2;

/// Sends each message, with its level, to the readers of this process. Unlike the usual subscribers, it has no locks
/// that a forked child could inherit.
struct Broadcast;

impl Subscriber for Broadcast {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && LEVELS.contains(metadata.level())
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::INFO)
    }

    fn event(&self, event: &Event<'_>) {
        // The channel exists only once this process has opened a reader.
        let Some(sender) = process().events.get() else { return };
        let numbered_level = (1..).zip(LEVELS).find(|(_, level)| level == event.metadata().level());

        let mut message = format!("{}:", event.metadata().target());
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            // Writing to a string succeeds.
            let _ = match field.name() {
                "message" => write!(message, " {value:?}"),
                name => write!(message, " {name}={value:?}"),
            };
        });
        // There may be no reader.
        let _ = sender.send((numbered_level.map_or(WARN, |(number, _)| number), message));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// Opens a reader of the log messages up to a level. Its stream ends when the `subscription` in the result is freed.
/// The levels are 1 for errors, 2 for warnings and 3 for information.
pub(crate) fn open(level: i32) -> Started {
    let level = u64::try_from(level).ok().filter(|level| (1..=LEVELS.len() as u64).contains(level));
    let level_max = level.ok_or_else(|| Failure::invalid("the level must be 1, 2 or 3"))?;

    let receiver =
        process().events.get_or_init(|| broadcast::Sender::new(MESSAGES_MAX)).subscribe();
    without_fork(|| {
        // With a second subscriber, even one that is refused, each call site would take a lock.
        if !tracing::dispatcher::has_been_set() {
            // Nothing else sets this library's copy of the global subscriber.
            let _ = tracing::subscriber::set_global_default(Broadcast);
        }
    });

    let subscription = Freed::default();
    let items = stream::unfold(
        (receiver, subscription.clone()),
        move |(mut receiver, subscription)| async move {
            let (level, message) = loop {
                // `unless` returns `None` once the subscription is freed. Without `unconstrained`, a receiver that has
                // used up Tokio's budget for its task would seem to be empty.
                match subscription.unless(tokio::task::unconstrained(receiver.recv())).await? {
                    Ok((level, _)) if level > level_max => {}
                    Ok(event) => break event,
                    Err(RecvError::Lagged(count)) => {
                        break (WARN, format!("{count} log messages were dropped"));
                    }
                    Err(RecvError::Closed) => return None,
                }
            };
            let item = Item {
                // The item of a message carries the level as its position.
                position: Some(level),
                epoch: None,
                time_ms: None,
                bytes: Some(Bytes::from(message)),
            };
            Some((Ok(item), (receiver, subscription)))
        },
    );

    Ok(Call::finished(Ok(vec![
        Reader::field(Source::stream(items), Threads::start(1)?),
        ("subscription", Value::Object(Arc::new(subscription))),
    ])))
}
