//! The table of handles. A child process gets a new one, and never touches its parent's: that may be locked, and its
//! objects own the parent's sockets.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use tokio::sync::{broadcast, watch};

use crate::failure::Failure;
use crate::lock;

/// Whatever a handle names.
pub(crate) trait Object: Any + Send + Sync {
    /// Ends the calls and waits that still use the object, because its handle is freed.
    fn on_free(&self) {}
}

/// What belongs to one process.
#[derive(Default)]
pub(crate) struct Process {
    objects: Mutex<BTreeMap<u64, Arc<dyn Object>>>,
    /// The log messages, each with its level.
    pub(crate) events: OnceLock<broadcast::Sender<(u64, Vec<u8>)>>,
    /// Only set in a child.
    child: OnceLock<Box<Self>>,
}

/// Tells the calls on an object that its handle was freed.
#[derive(Default)]
pub(crate) struct Freed(watch::Sender<bool>);

static FIRST_PROCESS: OnceLock<Process> = OnceLock::new();
/// The number of forks that have led to this process.
static FORKS: AtomicUsize = AtomicUsize::new(0);
static NEXT_HANDLE: AtomicU64 = AtomicU64::new(1);
/// Lower handles were inherited.
static FIRST_HANDLE: AtomicU64 = AtomicU64::new(1);

/// Runs in the child of a `fork`.
pub(crate) extern "C" fn on_fork() {
    FORKS.fetch_add(1, Ordering::Relaxed);
    FIRST_HANDLE.store(NEXT_HANDLE.load(Ordering::Relaxed), Ordering::Relaxed);
}

pub(crate) fn process() -> &'static Process {
    let first = FIRST_PROCESS.get_or_init(Process::default);
    (0..FORKS.load(Ordering::Relaxed))
        .fold(first, |parent, _| parent.child.get_or_init(Box::default))
}

pub(crate) fn insert(object: Arc<dyn Object>) -> u64 {
    let handle = NEXT_HANDLE.fetch_add(1, Ordering::Relaxed);
    lock(&process().objects).insert(handle, object);
    handle
}

pub(crate) fn get<T: Object>(handle: u64) -> Result<Arc<T>, Failure> {
    let object: Arc<dyn Any + Send + Sync> =
        lock(&process().objects).get(&handle).ok_or_else(|| missing(handle))?.clone();
    object.downcast().map_err(|_| Failure::BadHandle)
}

pub(crate) fn free(handle: u64) -> Result<(), Failure> {
    let object = lock(&process().objects).remove(&handle);
    object.ok_or_else(|| missing(handle)).map(|object| object.on_free())
}

fn missing(handle: u64) -> Failure {
    if (1..FIRST_HANDLE.load(Ordering::Relaxed)).contains(&handle) {
        Failure::Forked
    } else {
        Failure::BadHandle
    }
}

impl Freed {
    pub(crate) fn set(&self) {
        self.0.send_replace(true);
    }

    /// Returns the output of some work, or none if the handle is freed before.
    pub(crate) async fn unless<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut is_freed = self.0.subscribe();
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = is_freed.wait_for(|is_freed| *is_freed) => None,
        }
    }
}
