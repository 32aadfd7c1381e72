//! Calls: operations in progress, and then their results.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Condvar, Mutex, OnceLock};

use futures::FutureExt;
use inkfast::Bytes;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::failure::{Failure, OK, PENDING};
use crate::fields::{Fields, Value};
use crate::handles;
use crate::lock;
use crate::object::Object;
use crate::queue::{Queue, wait_while};

pub(crate) type CallResult = Result<Fields, Failure>;

/// A call, or the reason why it has not started.
pub(crate) type Started = Result<Arc<Call>, Failure>;

/// The operation of a call.
pub(crate) trait Work: Future<Output = CallResult> + Send + 'static {}

impl<F: Future<Output = CallResult> + Send + 'static> Work for F {}

#[derive(Default)]
pub(crate) struct Call {
    state: Mutex<State>,
    finished: Condvar,
    task: OnceLock<AbortHandle>,
}

#[derive(Default)]
struct State {
    result: Option<CallResult>,
    /// The queues to notify, each with the call's handle.
    queues: Vec<(Arc<Queue>, u64)>,
    /// Whether a thread has waited for the result. Otherwise a notification would only cost a system call.
    is_awaited: bool,
}

impl Object for Call {
    fn on_free(&self) {
        if let Some(task) = self.task.get() {
            task.abort();
        }
        // Another thread may be waiting.
        self.finish(Err(Failure::BadHandle));

        // The task that has finished the call may still hold it, but a reservation must return to the budget now.
        let fields = match &mut lock(&self.state).result {
            Some(Ok(fields)) => std::mem::take(fields),
            _ => Fields::new(),
        };
        drop(fields);
    }
}

impl Call {
    /// Starts an operation, which must keep its runtime alive. A panic of the operation becomes `Failure::Internal`.
    pub(crate) fn start(runtime: &Handle, work: impl Work) -> Arc<Self> {
        let call = Arc::new(Self::default());
        let work = AssertUnwindSafe(Box::pin(work)).catch_unwind();

        let weak_call = Arc::downgrade(&call);
        let task = runtime.spawn(async move {
            let result = work.await.unwrap_or(Err(Failure::Internal));
            if let Some(call) = weak_call.upgrade() {
                call.finish(result);
            }
        });

        // Freeing the call aborts the task with this handle.
        call.task.get_or_init(|| task.abort_handle());
        call
    }

    pub(crate) fn finished(result: CallResult) -> Arc<Self> {
        let call = Arc::new(Self::default());
        call.finish(result);
        call
    }

    /// Stores the result unless the call has one already, and notifies the waiting threads and the queues.
    fn finish(&self, result: CallResult) {
        let mut state = lock(&self.state);
        state.result.get_or_insert(result);
        let queues = std::mem::take(&mut state.queues);
        let is_awaited = std::mem::take(&mut state.is_awaited);
        drop(state);

        if is_awaited {
            self.finished.notify_all();
        }
        for (queue, handle) in queues {
            queue.push(handle);
        }
    }

    pub(crate) fn notify(&self, queue: Arc<Queue>, handle: u64) {
        let mut state = lock(&self.state);
        match state.result {
            Some(_) => queue.push(handle),
            None => state.queues.push((queue, handle)),
        }
    }

    /// Waits for the result, and returns `OK` or the error's code. Returns `PENDING` after the timeout. A negative
    /// timeout waits forever.
    pub(crate) fn wait(&self, timeout_ms: i64) -> i32 {
        let mut state = lock(&self.state);
        state.is_awaited |= state.result.is_none() && timeout_ms != 0;
        let state = wait_while(&self.finished, state, timeout_ms, |state| state.result.is_none());
        match &state.result {
            None => PENDING,
            Some(Ok(_)) => OK,
            Some(Err(failure)) => failure.code(),
        }
    }

    /// Returns a numeric field of the result or of the error. `index` selects an item of a list, and is otherwise 0.
    /// Returns `None` if there is no such field, or no result yet.
    pub(crate) fn number(&self, name: &str, index: u64) -> Option<u64> {
        match lock(&self.state).result.as_mut()? {
            Ok(fields) => {
                let value = field(fields, name, index)?;
                // An object gets its handle when the caller first asks for it.
                if let Value::Object(object) = value {
                    *value = Value::Number(handles::insert(Arc::clone(object)));
                }
                if let Value::Number(number) = value { Some(*number) } else { None }
            }
            Err(failure) if index == 0 => failure.number(name),
            Err(_) => None,
        }
    }

    /// Returns a field of the result that has bytes, or the error's `message`. `index` selects an item of a list, and
    /// is otherwise 0. Returns `None` if there is no such field, or no result yet.
    pub(crate) fn bytes(&self, name: &str, index: u64) -> Option<Bytes> {
        match lock(&self.state).result.as_mut()? {
            Ok(fields) => match field(fields, name, index)? {
                Value::Bytes(bytes) => Some(bytes.clone()),
                _ => None,
            },
            Err(failure) if name == "message" && index == 0 => Some(failure.message().into()),
            Err(_) => None,
        }
    }

    /// Returns an object in the result, without giving it a handle.
    pub(crate) fn object(&self, name: &str) -> Option<Arc<dyn Object>> {
        let mut state = lock(&self.state);
        let Some(Ok(fields)) = &mut state.result else { return None };
        match field(fields, name, 0)? {
            Value::Object(object) => Some(Arc::clone(object)),
            _ => None,
        }
    }
}

fn field<'a>(fields: &'a mut Fields, name: &str, index: u64) -> Option<&'a mut Value> {
    let (_, value) = fields.iter_mut().find(|(found, _)| *found == name)?;
    match value {
        Value::List(items) => items.get_mut(usize::try_from(index).ok()?),
        single if index == 0 => Some(single),
        _ => None,
    }
}
