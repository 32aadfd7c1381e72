//! The threads of the process. A container sees all cores of its machine, but may have a low limit of threads.

use std::num::NonZeroU8;
use std::{env, io, panic, process, thread};

use tokio::runtime::{Builder, Runtime};

use crate::output;

/// The most worker threads that a process has by default.
const WORKERS_MAX: usize = 16;

/// Starts the runtime of a bookie or a member.
///
/// By default it has a worker for every second core. Fewer threads find more requests waiting, handle them in larger
/// batches, and wake up less often. That gains more than the other half of the cores would.
pub(crate) fn server_runtime(workers: Option<NonZeroU8>) -> io::Result<Runtime> {
    let default = cores().div_ceil(2).min(WORKERS_MAX);
    let workers = workers.map_or(default, |workers| workers.get().into());
    Builder::new_multi_thread().worker_threads(workers).enable_all().build()
}

/// Starts the runtime of any other command.
pub(crate) fn command_runtime() -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    if env::var_os("TOKIO_WORKER_THREADS").is_none() {
        builder.worker_threads(cores().min(WORKERS_MAX));
    }
    builder.enable_all().build()
}

/// Makes the process exit with an error if tokio cannot start a thread. Tokio panics then, and would wait forever for
/// that thread's work.
pub(crate) fn exit_at_limit() {
    let report_panic = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let message = info.payload_as_str().unwrap_or_default();
        let Some(cause) = message.strip_prefix("OS can't spawn worker thread: ") else {
            return report_panic(info);
        };
        output::note(format_args!(
            "error: cannot start a thread: {cause}; raise the limit of processes (ulimit -u, TasksMax or pids.max), \
             or lower a server's --worker-threads"
        ));
        output::daemon::flush();
        process::exit(1);
    }));
}

pub(crate) fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}
