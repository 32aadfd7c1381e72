//! The objects that handles name.

use std::any::Any;

use tokio::sync::watch;

/// Whatever a handle names.
pub(crate) trait Object: Any + Send + Sync {
    /// Ends the calls and waits that still use the object, because its handle is freed.
    fn on_free(&self) {}
}

/// Tells the calls on an object that its handle was freed.
#[derive(Clone, Default)]
pub(crate) struct Freed(watch::Sender<bool>);

impl Object for Freed {
    fn on_free(&self) {
        self.set();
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
