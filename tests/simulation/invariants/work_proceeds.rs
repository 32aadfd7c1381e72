//! Once a fault of the network is stable, work proceeds without a restart of any process, client or writer.
//!
//! A quorum would hide a bookie that a client never reaches again. So the check needs every bookie.

use std::error::Error;
use std::time::Duration;

use inkfast::{LogOptions, Replication};
use tokio::time::{Instant, sleep, timeout_at};

use crate::workloads::RETRY_PAUSE;
use crate::workloads::network::Application;

/// How long the processes may take to notice a fault, and to find their way around it.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Checks that an application can use the metastore and all bookies in time, and that its writer and tail continue.
pub(crate) async fn check(application: Application, bookies: usize) -> Result<(), String> {
    let deadline = Instant::now() + TIMEOUT;
    let mut last_error = "none".to_owned();
    loop {
        match timeout_at(deadline, write_to_all(&application, bookies)).await {
            Ok(Ok(())) => break,
            Ok(Err(error)) => last_error = error.to_string(),
            Err(_) => {
                return Err(format!(
                    "no write to all bookies in {TIMEOUT:?}; last error: {last_error}"
                ));
            }
        }
        sleep(RETRY_PAUSE).await;
    }
    let tailed = timeout_at(deadline, application.next_quiet_record()).await;
    tailed.map_err(|_| format!("no new record in the quiet log in {TIMEOUT:?}"))
}

/// Takes a log over, and appends a record that every bookie has to acknowledge.
async fn write_to_all(
    application: &Application,
    bookies: usize,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let registered = application.client.catalog().registrations().await?.len();
    if registered < bookies {
        return Err(format!("{registered} of {bookies} bookies are registered").into());
    }
    let replication = Replication::new(bookies, bookies, bookies).unwrap();
    let options = LogOptions::default().with_replication(replication);
    let writer = application.log("probe").with_options(options).take_over().await?;
    writer.append("probe").await?.await?;
    writer.close().await?;
    Ok(())
}
