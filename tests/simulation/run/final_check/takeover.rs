//! A takeover is quick after a writer was killed with many entries above the last add confirmed,
//! also if the bookies have nothing cached and their disks are slow to read.

use std::time::Duration;

use bytes::Bytes;
use inkfast::Error;

use crate::run::Run;
use crate::workloads::Session;
use crate::world::elapsed;

/// The oracle does not know this log, so no other workload uses it.
const LOG: &str = "killed-writer";
/// Fewer than the smallest budget of a client holds, so that none waits for a confirmation.
const RECORDS: u64 = 2000;
const RECORD: Bytes = Bytes::from_static(&[7; 128]);
/// With one read for each entry, a takeover takes four times the limit.
const READ_LATENCY: Duration = Duration::from_millis(2);
const TAKEOVER_TIME_MAX: Duration = Duration::from_secs(1);
/// How long bookies may take to start. They first wait for the leases of their last processes.
const START_TIMEOUT: Duration = Duration::from_secs(60);

impl Run {
    /// Kills a writer and the bookies, and times the next takeover. The client process must be idle.
    pub(super) fn check_takeover(&mut self) -> Option<()> {
        let shape = self.cluster.shape;
        self.wait_for_bookies();
        let writer = self.client("writing a log at full speed", write)?;
        // The bookies forget the last add confirmed that the writer has sent without an entry.
        for machine in shape.bookies().chain([shape.clients().start]) {
            if !self.cluster.has_ended(machine) {
                self.cluster.kill(machine, None);
                self.cluster.start(machine);
            }
        }
        self.wait_for_bookies();
        let taken_over = match writer {
            Ok(()) => {
                self.set_read_latency(READ_LATENCY);
                let taken_over = self.client("taking over from a killed writer", take_over)?;
                self.set_read_latency(Duration::ZERO);
                taken_over
            }
            Err(error) => Err(error),
        };
        if let Err(error) = taken_over {
            self.oracle.violation(format!("log {LOG} was not written and taken over: {error}"));
        }
        self.is_sound().then_some(())
    }

    fn wait_for_bookies(&mut self) {
        // Until its process is started, a bookie has the state of the last one.
        self.cluster.run_for(Duration::from_millis(1));
        self.wait("the start of all bookies", START_TIMEOUT, |cluster| {
            let mut bookies = cluster.shape.bookies();
            bookies.all(|bookie| cluster.has_ended(bookie) || cluster.is_serving(bookie))
        });
    }
}

/// Appends all records at once, so that none of their entries has a last add confirmed.
async fn write(session: Session) -> Result<(), Error> {
    let writer = session.client.log(LOG).take_over().await?;
    for _ in 0..RECORDS {
        drop(writer.append(RECORD).await?);
    }
    writer.flush().await.map(drop)
}

async fn take_over(session: Session) -> Result<(), Error> {
    let log = session.client.log(LOG);
    let begun = elapsed();
    let writer = log.take_over().await?;
    let taken = elapsed() - begun;
    if taken > TAKEOVER_TIME_MAX {
        session.oracle.violation(format!("a takeover from a killed writer took {taken:?}"));
    }
    let records = writer.close().await?;
    if records != RECORDS {
        session.oracle.violation(format!("log {LOG} has {records} records, not {RECORDS}"));
    }
    log.delete().await
}
