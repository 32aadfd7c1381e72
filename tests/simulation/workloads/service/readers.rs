//! The readers and consumers of a service.

use std::ops::Range;
use std::time::Duration;

use inkfast::{Consumer, Error, Records, Start};
use tokio::time::sleep;

use super::Instance;

impl Instance {
    /// Reads confirmed records. It repeats the call after a retryable error, and must get all of them.
    pub(super) async fn read_all(&self, mut expected: Range<u64>, mut records: Records) {
        while let Some(record) = records.next().await {
            match record {
                Ok(record) => self
                    .note(|history| history.on_read(expected.next().unwrap_or(u64::MAX), &record)),
                Err(error) if error.is_retryable() => self.oracle.count("streams resumed"),
                Err(error) => return self.violation(format!("a read has failed: {error}")),
            }
        }
        if !expected.is_empty() {
            self.violation(format!("a read has ended without the records {expected:?}"));
        }
    }

    /// Reads ranges with a reader that stays open, or with a new one.
    pub(super) async fn read_ranges(self) {
        let reader = self.log.reader();
        while !self.oracle.is_over() {
            sleep(Duration::from_millis(fastrand::u64(..2000))).await;
            let Ok(end) = self.log.end().await else { continue };
            let range = end.saturating_sub(fastrand::u64(..100))..end;
            let records = if fastrand::bool() {
                reader.read(range.clone())
            } else {
                self.log.read(range.clone())
            };
            // So that faults begin between the calls.
            sleep(Duration::from_millis(fastrand::u64(..1000))).await;
            self.read_all(range, records).await;
        }
    }

    /// Consumes the log until it is sealed.
    pub(super) async fn consume(self) {
        let name = format!("consumer {}", self.machine);
        loop {
            let (committed, is_uncertain) =
                self.history().commits.get(&self.machine).copied().unwrap_or_default();
            let mut consumer = match self.retry(|| self.log.consumer(&name, Start::Beginning)).await
            {
                Ok(consumer) => consumer,
                Err(error) => return self.violation(format!("no consumer: {error}")),
            };
            if consumer.position() < committed || (consumer.position() > committed && !is_uncertain)
            {
                self.violation(format!(
                    "{name} starts at {}, not at {committed}",
                    consumer.position()
                ));
            }
            match self.consume_rest(&mut consumer).await {
                Ok(()) => return self.note(|history| history.on_sealed(consumer.position())),
                // A commit of this machine's previous process has arrived late.
                Err(Error::CursorMoved(_)) if is_uncertain => {}
                Err(error) => return self.violation(format!("{name} has failed: {error}")),
            }
        }
    }

    async fn consume_rest(&self, consumer: &mut Consumer) -> Result<(), Error> {
        let mut position = consumer.position();
        while let Some(record) = consumer.next().await {
            let record = record?;
            self.note(|history| history.on_read(position, &record));
            position += 1;
            if fastrand::u8(..10) == 0 {
                self.history().commits.entry(self.machine).or_default().1 = true;
                match consumer.commit().await {
                    Ok(()) => drop(self.history().commits.insert(self.machine, (position, false))),
                    Err(error) if error.is_retryable() => {
                        self.oracle.count("commits with an unknown outcome")
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }
}
