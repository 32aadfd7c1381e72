//! Tests whether the member's disk accepts writes. An idle member makes no other write.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::MetastoreService;

const INTERVAL: Duration = Duration::from_secs(2);
/// A test write that takes longer is a fault until it ends.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

impl MetastoreService {
    /// Tests the disk in an endless loop. The member is not ready while the last test has failed or is overdue.
    pub(crate) async fn probe_disk(self) {
        let set_fault = |fault: Option<String>| *self.disk_fault.lock() = fault;
        loop {
            sleep(INTERVAL).await;
            let mut write = pin!(self.store.test_write());
            let outcome = match timeout(WRITE_TIMEOUT, &mut write).await {
                Ok(outcome) => outcome,
                Err(_) => {
                    // We report the stall now, and keep waiting for the same write, so that writes do not pile up.
                    set_fault(Some("its disk does not complete a write".to_owned()));
                    write.await
                }
            };

            // A successful write clears the fault, even if it was late.
            set_fault(
                outcome.err().map(|error| format!("its disk has failed a test write ({error})")),
            );
        }
    }
}
