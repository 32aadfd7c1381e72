//! The add sessions of one stream that have entries to send, in the order in which they became
//! ready.

use std::collections::VecDeque;
use std::sync::Arc;

use inkfast_wire::sync::Mutex;
use tokio::sync::Notify;

/// A queue of sessions that have entries to send. One task takes sessions from it.
#[derive(Default)]
pub(super) struct ReadyList {
    ready: Mutex<VecDeque<u32>>,
    wake: Notify,
}

/// Marks one session as ready. It is kept in the session's queue, and changed under the lock of that.
pub(super) struct ReadyFlag {
    session: u32,
    /// The session is in the list, or the stream has scheduled its next turn.
    is_ready: bool,
    list: Arc<ReadyList>,
}

impl ReadyList {
    /// Makes the flag of a session. It is not set yet.
    pub(super) fn flag(self: &Arc<Self>, session: u32) -> ReadyFlag {
        ReadyFlag { session, is_ready: false, list: Arc::clone(self) }
    }

    /// Moves all sessions behind those in `turns`, in the order in which they became ready.
    pub(super) fn move_to(&self, turns: &mut VecDeque<u32>) {
        turns.append(&mut self.ready.lock());
    }

    /// Waits until a session becomes ready or [`wake`](Self::wake) is called. May return early.
    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }

    pub(super) fn wake(&self) {
        self.wake.notify_one();
    }
}

impl ReadyFlag {
    /// Notes that the session has taken all its entries.
    pub(super) const fn clear(&mut self) {
        self.is_ready = false;
    }

    /// Puts the session into the list unless it is there.
    pub(super) fn set(&mut self) {
        if self.is_ready {
            return;
        }
        self.is_ready = true;

        let mut ready = self.list.ready.lock();
        ready.push_back(self.session);
        let was_empty = ready.len() == 1;
        drop(ready);
        // The task sleeps only while the list is empty, so only the first session has to wake it.
        if was_empty {
            self.list.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Duration, timeout};

    use super::*;

    #[tokio::test]
    async fn the_task_is_woken_whenever_the_list_is_no_longer_empty() {
        let list = Arc::<ReadyList>::default();
        let mut flags = [0, 1].map(|session| list.flag(session));
        for _ in 0..3 {
            flags.iter_mut().for_each(ReadyFlag::set);
            timeout(Duration::from_secs(10), list.woken()).await.expect("a session is ready");
            let mut turns = VecDeque::new();
            list.move_to(&mut turns);
            assert_eq!(turns, [0, 1]);
            flags.iter_mut().for_each(ReadyFlag::clear);
        }
    }
}
