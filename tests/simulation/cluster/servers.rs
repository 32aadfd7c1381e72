//! The servers' processes, as `inkfast start` runs them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use inkfast_bookie::Bookie;
use inkfast_metastore_server::{MetastoreServer, Options};
use tokio::sync::oneshot;

use crate::world::ProcessEnd;

/// Runs a metastore until it fails, or until it is asked to stop.
pub(super) async fn run_metastore(
    config: inkfast_metastore_server::Config,
    options: Options,
    mut stop: oneshot::Receiver<()>,
) -> ProcessEnd {
    let server = tokio::select! {
        started = MetastoreServer::start_with(config, options) => started.map_err(|error| error.to_string())?,
        Ok(()) = &mut stop => return Ok(()),
    };
    tokio::select! {
        error = server.failed() => return Err(error.to_string()),
        Ok(()) = stop => {}
    }
    server.stop().await;
    Ok(())
}

/// Runs a bookie as [`run_metastore`] does, and says when it has begun to serve.
pub(super) async fn run_bookie(
    config: inkfast_bookie::Config,
    options: inkfast_bookie::Options,
    is_serving: Arc<AtomicBool>,
    mut stop: oneshot::Receiver<()>,
) -> ProcessEnd {
    let mut server = tokio::select! {
        started = Bookie::start_with(config, options) => started.map_err(|error| error.to_string())?,
        Ok(()) = &mut stop => return Ok(()),
    };
    is_serving.store(true, Ordering::Relaxed);
    tokio::select! {
        error = server.failed() => return Err(error.to_string()),
        Ok(()) = stop => {}
    }
    server.stop().await;
    Ok(())
}
