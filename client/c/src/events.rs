//! The library's log messages.

use std::io::{self, Write};
use std::sync::Arc;

use futures::stream::{self, StreamExt};
use inkfast::Bytes;
use tokio::sync::broadcast::{self, error::RecvError};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use crate::call::Call;
use crate::failure::Failure;
use crate::handles::process;
use crate::reader::{Item, Reader, Source};
use crate::session::Threads;

/// How many messages are kept for a reader.
const MESSAGES_MAX: usize = 1000;
/// The levels, numbered from 1.
const LEVELS: [Level; 3] = [Level::ERROR, Level::WARN, Level::INFO];
const WARN: u64 = 2;

/// Sends each formatted message, with a level, to the readers of this process.
struct Broadcast(u64);

impl MakeWriter<'_> for Broadcast {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self(self.0)
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> Self {
        Self(
            (1..)
                .zip(LEVELS)
                .find(|(_, level)| level == metadata.level())
                .map_or(self.0, |(number, _)| number),
        )
    }
}

impl Write for Broadcast {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        // There may be no reader.
        let _ = process()
            .events
            .get()
            .map(|events| events.send((self.0, message.trim_ascii().to_vec())));
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn open(level: i32) -> Result<Arc<Call>, Failure> {
    let level = u64::try_from(level).ok().filter(|level| (1..=LEVELS.len() as u64).contains(level));
    let level = level.ok_or_else(|| Failure::invalid("the level must be 1, 2 or 3"))?;
    let receiver =
        process().events.get_or_init(|| broadcast::Sender::new(MESSAGES_MAX)).subscribe();
    let format = tracing_subscriber::fmt()
        .with_writer(Broadcast(WARN))
        .with_ansi(false)
        .with_level(false)
        .without_time();
    // It fails for every reader but the first.
    let _ = format.with_max_level(Level::INFO).try_init();
    let items = stream::unfold(receiver, move |mut receiver| async move {
        let (position, message) = loop {
            match receiver.recv().await {
                Ok((found, _)) if found > level => {}
                Ok(event) => break event,
                Err(RecvError::Lagged(count)) => {
                    break (WARN, format!("{count} log messages were dropped").into());
                }
                Err(RecvError::Closed) => return None,
            }
        };
        let item = Item {
            position: Some(position),
            epoch: None,
            time_ms: None,
            bytes: Some(Bytes::from(message)),
        };
        Some((Ok(item), receiver))
    });
    Ok(Call::finished(Ok(vec![Reader::field(Source::Stream(items.boxed()), Threads::start(1)?)])))
}
