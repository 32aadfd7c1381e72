//! A server on its own runtime, so that it can be killed and paused like a process.

use std::panic::resume_unwind;
use std::sync::mpsc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

/// How long a killed server may take to close its files.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// A running server.
pub(crate) struct Hosted<S> {
    pub(crate) server: S,
    runtime: ServerRuntime,
    /// The server is paused until this is dropped.
    pause: Option<mpsc::Sender<()>>,
}

/// A runtime that may be dropped in an `async` function.
struct ServerRuntime(Option<Runtime>);

impl<S: Send + 'static> Hosted<S> {
    /// Starts a server.
    pub(crate) async fn start<E: Send + 'static>(
        start: BoxFuture<'static, Result<S, E>>,
    ) -> Result<Self, E> {
        // One thread, which is easy to pause.
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = ServerRuntime(Some(runtime.expect("the system has threads for a server")));
        let server = runtime.run(start).await?;
        Ok(Self { server, runtime, pause: None })
    }

    /// Stops the server gracefully.
    pub(crate) async fn stop(mut self, stop: impl FnOnce(S) -> BoxFuture<'static, ()>) {
        self.resume();
        self.runtime.run(stop(self.server)).await;
    }

    /// Kills the server, like SIGKILL. Returns when its files and its port are released.
    pub(crate) async fn kill(mut self) {
        let Some(runtime) = self.runtime.0.take() else { return };
        let ended = spawn_blocking(move || runtime.shutdown_timeout(KILL_TIMEOUT));
        // A paused thread would never end.
        drop(self.pause);
        // It fails only if the caller's runtime ends as well.
        let _ = ended.await;
    }

    /// Pauses the server, as SIGSTOP does. Writes to its disk that have begun are still finished.
    pub(crate) async fn pause(&mut self) {
        let (pause, resumed) = mpsc::channel::<()>();
        let (blocked_sender, blocked) = oneshot::channel();
        self.pause = Some(pause);

        // This task blocks the server's only thread until `self.pause` is dropped.
        let block_thread = async move {
            let _ = blocked_sender.send(());
            let _ = resumed.recv();
        };
        if let Some(runtime) = &self.runtime.0 {
            runtime.spawn(block_thread);
        }

        // Wait until the thread is blocked. An error means that the runtime has ended, so nothing runs anyway.
        let _ = blocked.await;
    }

    /// Lets the server continue.
    pub(crate) fn resume(&mut self) {
        self.pause = None;
    }
}

impl ServerRuntime {
    /// Runs a future on the server's thread.
    async fn run<T: Send + 'static>(&self, work: BoxFuture<'static, T>) -> T {
        let runtime = self.0.as_ref().expect("the server was not killed");
        match runtime.spawn(work).await {
            Ok(done) => done,
            Err(error) => resume_unwind(error.into_panic()),
        }
    }
}

impl Drop for ServerRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
