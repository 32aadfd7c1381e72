//! The runtime in which a client was connected. Its tasks and timers run there, whichever thread calls the client.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::thread;

use futures::FutureExt;
use inkfast_wire::sync::{Mutex, RwLock};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{oneshot, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tracing::Instrument;

use crate::Error;

/// The runtime of a client. Clones are the same runtime.
#[derive(Clone)]
pub(crate) struct ClientRuntime {
    handle: Handle,
    /// Whether the runtime has ended. Calls lock it for reading while they are polled.
    has_ended: Arc<RwLock<bool>>,
    /// Its sender is dropped when the runtime ends.
    running: watch::Receiver<()>,
    /// The tasks to abort when the client is closed; none after that.
    tasks: Arc<Mutex<Option<Vec<AbortHandle>>>>,
}

/// Is dropped with the tasks of the runtime.
struct EndNotice {
    has_ended: Arc<RwLock<bool>>,
    running: watch::Sender<()>,
}

impl ClientRuntime {
    /// Returns the runtime that runs the caller.
    pub(crate) fn current() -> Self {
        let (sender, running) = watch::channel(());
        let has_ended = Arc::default();
        let notice = EndNotice { has_ended: Arc::clone(&has_ended), running: sender };
        let keeper = tokio::spawn(keep(notice)).abort_handle();
        let tasks = Arc::new(Mutex::new(Some(vec![keeper])));
        Self { handle: Handle::current(), has_ended, running, tasks }
    }

    /// Runs a task in the runtime. If that has ended, the task is dropped at once.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let task = self.handle.spawn(task);
        // The task is recorded, so that closing the client can abort it.
        match &mut *self.tasks.lock() {
            Some(tasks) => {
                // Prune finished tasks only when the list is full, and leave it at most half full, so that pruning
                // takes constant time per spawn on average.
                if tasks.len() == tasks.capacity() {
                    tasks.retain(|task| !task.is_finished());
                    tasks.reserve(tasks.len());
                }
                tasks.push(task.abort_handle());
            }
            // The client is already closed.
            None => task.abort(),
        }
        task
    }

    /// Like [`run`](Self::run), but in a task of its own, which continues while the caller does not poll. Dropping the
    /// future aborts it.
    pub(crate) fn run_in_task<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> impl Future<Output = Result<T, Error>> {
        let call = Box::pin(call);
        self.run(async {
            let (mut sender, outcome) = oneshot::channel();
            let task = async move {
                tokio::select! {
                    biased;
                    () = sender.closed() => {}
                    result = call => {
                        // The caller may have dropped its future.
                        let _ = sender.send(result);
                    }
                }
            };
            self.spawn(task.in_current_span());

            // The channel closes without a result if the task is dropped, as at the end of the runtime.
            outcome.await.map_err(|_| Error::RuntimeEnded { begun: true })?
        })
    }

    /// Ends all calls and tasks, as the end of the runtime would, and then runs a last task to completion.
    ///
    /// Before that, it runs `first`. If the caller drops the future meanwhile, the calls and tasks end at once.
    pub(crate) async fn close(
        &self,
        first: impl Future,
        last: impl Future<Output = ()> + Send + 'static,
    ) {
        let abort_tasks = AbortTasks(self);
        // This fails if the runtime is closed already.
        let _ = self.run(first.map(Ok)).await;
        drop(abort_tasks);

        // Errors are ignored, because both waits fail if the runtime has ended.
        let _ = self.running.clone().changed().await;
        let _ = self.handle.spawn(last).await;
    }

    /// Runs a call whose tasks and timers belong to the runtime. Fails as soon as that has ended: then nothing
    /// would wake the call.
    ///
    /// This is no `async fn`, because that would keep room for the unboxed call in each caller's future.
    pub(crate) fn run<T>(
        &self,
        call: impl Future<Output = Result<T, Error>>,
    ) -> impl Future<Output = Result<T, Error>> {
        self.run_boxed(Box::pin(call))
    }

    async fn run_boxed<T>(
        &self,
        mut call: Pin<Box<impl Future<Output = Result<T, Error>>>>,
    ) -> Result<T, Error> {
        let mut running = self.running.clone();
        let mut runtime_ended = pin!(running.changed());
        // The error tells the caller whether the call was ever polled, and so may have had an effect.
        let mut begun = false;
        poll_fn(|context| {
            // `try_read` fails if the runtime is ending, because `EndNotice` then holds or awaits the write lock.
            let Some(has_ended) = self.has_ended.try_read() else {
                return Poll::Ready(Err(Error::RuntimeEnded { begun }));
            };
            if *has_ended {
                return Poll::Ready(Err(Error::RuntimeEnded { begun }));
            }

            // The read lock is held during the poll, because timers panic if they are polled after the runtime's end.
            begun = true;
            let _entered = self.handle.enter();
            if let Poll::Ready(result) = call.as_mut().poll(context) {
                return Poll::Ready(result);
            }

            // The call is pending, so the end of the runtime must wake this future too.
            runtime_ended.as_mut().poll(context).map(|_| Err(Error::RuntimeEnded { begun }))
        })
        .await
    }
}

impl Drop for EndNotice {
    fn drop(&mut self) {
        // Timers panic when they are polled after the end, so calls that are being polled come first.
        *self.has_ended.write() = true;
    }
}

/// Keeps the notice until the client is dropped or the runtime ends.
async fn keep(notice: EndNotice) {
    notice.running.closed().await;
}

/// Aborts all tasks of a runtime when it is dropped.
struct AbortTasks<'a>(&'a ClientRuntime);

impl Drop for AbortTasks<'_> {
    fn drop(&mut self) {
        let tasks = self.0.tasks.lock().take();
        for task in tasks.iter().flatten() {
            task.abort();
        }
    }
}

/// Starts a runtime for a client whose application has none. The error is a message for the application.
pub fn start_runtime(worker_threads: usize) -> Result<Runtime, String> {
    // Tokio would panic at the process's limit of threads, and leak its descriptors.
    let trial = thread::Builder::new().spawn(|| {});
    let trial = trial.map_err(|error| {
        format!("cannot start the client's thread: {error}; check the limit of threads")
    })?;
    // The thread does nothing that could panic.
    let _ = trial.join();

    let mut builder = Builder::new_multi_thread();
    let runtime =
        builder.worker_threads(worker_threads).thread_name("inkfast").enable_all().build();
    runtime.map_err(|error| format!("cannot start the client's runtime: {error}"))
}
