//! The table of handles.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::failure::Failure;
use crate::lock;
use crate::object::Object;
use crate::process::{self, process};

static NEXT_HANDLE: AtomicU64 = AtomicU64::new(1);
/// Lower handles were inherited.
static FIRST_HANDLE: AtomicU64 = AtomicU64::new(1);

/// Runs in the child of a `fork`, and marks all handles so far as those of the parent process.
pub(crate) extern "C" fn after_fork_in_child() {
    process::become_child();
    FIRST_HANDLE.store(NEXT_HANDLE.load(Ordering::Relaxed), Ordering::Relaxed);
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
