//! The state of the whole process. A forked child gets its own, and never touches its parent's: that may be locked, and
//! its objects own the parent's sockets.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tokio::sync::broadcast;

use crate::lock;
use crate::metrics::Metrics;
use crate::object::Object;

/// The longest wait for the gate. Its holder may be reading a file that hangs.
const GATE_TIMEOUT: Duration = Duration::from_secs(5);
const GATE_RETRY_INTERVAL: Duration = Duration::from_micros(100);
/// How long a lookup of a host name delays `fork`. An older one most likely waits for a name server, without a lock.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// What belongs to one process.
#[derive(Default)]
pub(crate) struct Process {
    pub(crate) objects: Mutex<BTreeMap<u64, Arc<dyn Object>>>,
    /// The log messages, each with its level.
    pub(crate) events: OnceLock<broadcast::Sender<(u64, String)>>,
    pub(crate) metrics: OnceLock<Metrics>,
    lookups: Mutex<Lookups>,
    /// Only set in a child.
    child: OnceLock<Box<Self>>,
}

/// The lookups of host names that are in flight.
#[derive(Default)]
struct Lookups {
    count: usize,
    latest_start: Option<Instant>,
}

impl Lookups {
    fn may_hold_lock(&self) -> bool {
        self.count > 0 && self.latest_start.is_some_and(|start| start.elapsed() < LOOKUP_TIMEOUT)
    }
}

static FIRST_PROCESS: OnceLock<Process> = OnceLock::new();
/// The number of forks that have led to this process.
static FORKS: AtomicUsize = AtomicUsize::new(0);
/// Whether a thread is in `fork` or in [`without_fork`]. It is no mutex, because the handlers of `fork` cannot keep a
/// guard.
static GATE: AtomicBool = AtomicBool::new(false);
/// Whether a `fork` waits for the gate. It goes first.
static IS_FORKING: AtomicBool = AtomicBool::new(false);

/// Returns the state of the current process, which is one `child` further for each fork.
pub(crate) fn process() -> &'static Process {
    let first = FIRST_PROCESS.get_or_init(Process::default);
    (0..FORKS.load(Ordering::Relaxed))
        .fold(first, |parent, _| parent.child.get_or_init(Box::default))
}

/// Delays `fork` while a function runs that may initialize or lock a process-wide value. A child would otherwise wait
/// for a thread that it does not have. Calls must not be nested.
pub(crate) fn without_fork<T>(function: impl FnOnce() -> T) -> T {
    // `GATE` is a lock that `fork` takes too. This guard releases it, even after a panic.
    struct GateGuard;
    impl Drop for GateGuard {
        fn drop(&mut self) {
            GATE.store(false, Ordering::SeqCst);
        }
    }

    // A waiting `fork` goes first. After `GATE_TIMEOUT`, the function runs even without the gate.
    wait_until(|| !IS_FORKING.load(Ordering::SeqCst) && try_take_gate());
    let _guard = GateGuard;
    function()
}

/// Polls a future only in [`without_fork`].
pub(crate) async fn polled_without_fork<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|context| without_fork(|| work.as_mut().poll(context))).await
}

/// Delays `fork` during the lookup of a host name. A lookup may take long, so it does not keep the gate.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(crate) fn look_up_without_fork<T>(lookup: impl FnOnce() -> T) -> T {
    without_fork(|| {
        let mut lookups = lock(&process().lookups);
        lookups.count += 1;
        lookups.latest_start = Some(Instant::now());
    });
    let result = lookup();
    lock(&process().lookups).count -= 1;
    result
}

/// Takes the gate if it is free, and returns whether it was.
fn try_take_gate() -> bool {
    !GATE.swap(true, Ordering::SeqCst)
}

/// Polls a condition until it holds, but gives up after `GATE_TIMEOUT`.
fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + GATE_TIMEOUT;
    while !condition() && Instant::now() < deadline {
        sleep(GATE_RETRY_INTERVAL);
    }
}

pub(crate) extern "C" fn before_fork() {
    // This completes the initializations that the child's state is reached through.
    process();
    IS_FORKING.store(true, Ordering::SeqCst);
    wait_until(try_take_gate);
    // No further lookup starts while this thread has the gate.
    wait_until(|| !lock(&process().lookups).may_hold_lock());
}

pub(crate) extern "C" fn after_fork() {
    IS_FORKING.store(false, Ordering::SeqCst);
    GATE.store(false, Ordering::SeqCst);
}

pub(crate) fn become_child() {
    FORKS.fetch_add(1, Ordering::Relaxed);
    after_fork();
}
