//! Lets the frames of many streams share their packets.
//!
//! A write to a stream wakes the task of its connection, and tokio runs that task next, ahead of all others. If a
//! thousand tasks are ready to write a frame each, each frame therefore becomes a packet and a system call. After
//! [`expect_burst`], the connection's task first lets the other ready tasks run. It never waits for a timer.

use std::cell::Cell;
use std::future::poll_fn;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;
use std::{io, mem};

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};

thread_local! {
    static IS_BURST_EXPECTED: Cell<bool> = const { Cell::new(false) };
}

/// Tells the connection that this task writes to before it yields that other tasks are probably about to write too.
pub fn expect_burst() {
    IS_BURST_EXPECTED.set(true);
}

/// Moves this task to the end of the queue. Unlike tokio's `yield_now`, this needs no system call.
pub async fn let_others_run() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Runs quinn's tasks on tokio, and has them yield once if a burst is expected.
#[derive(Debug)]
pub(crate) struct BurstRuntime;

impl Runtime for BurstRuntime {
    fn spawn(&self, mut task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let mut has_yielded = false;
        tokio::spawn(poll_fn(move |context| {
            // The writer that woke this task has usually just run on this thread. Taking its flag also clears it.
            let is_burst_expected = IS_BURST_EXPECTED.take();
            // Never yield twice in a row, so that the task cannot starve.
            if is_burst_expected && !has_yielded {
                has_yielded = true;
                // This moves the task to the end of the queue.
                context.waker().wake_by_ref();
                return Poll::Pending;
            }

            has_yielded = false;
            task.as_mut().poll(context)
        }));
    }

    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        cfg_select! {
            unix => crate::socket::wrap(socket),
            _ => TokioRuntime.wrap_udp_socket(socket),
        }
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::{channel, unbounded_channel};

    use super::*;

    /// Only this kind of runtime runs a woken task ahead of the others. With one worker, the order is always the same.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_connection_runs_after_all_tasks_of_a_burst() {
        const TASKS: usize = 100;
        let (stream, mut written) = channel(TASKS);
        let (socket, mut packets) = unbounded_channel();
        // The worker spawns the tasks, so that all are ready before the first one runs.
        tokio::spawn(async move {
            BurstRuntime.spawn(Box::pin(async move {
                while let count @ 1.. = written.recv_many(&mut Vec::new(), TASKS).await {
                    socket.send(count).unwrap();
                }
            }));
            for stream in vec![stream; TASKS] {
                tokio::spawn(async move {
                    stream.try_send(()).unwrap();
                    expect_burst();
                });
            }
        });
        let mut frames = Vec::new();
        while packets.recv_many(&mut frames, TASKS).await > 0 {}
        assert!(frames.len() <= 3 && frames.iter().sum::<usize>() == TASKS, "{frames:?}");
    }
}
