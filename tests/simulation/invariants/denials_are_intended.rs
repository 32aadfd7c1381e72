//! No server denies a request, unless the test has provoked that.
//!
//! The library retries or ignores some denials, so this invariant reads the servers' audit log.

use std::cell::{Cell, RefCell};
use std::fmt::{Debug, Write};

use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use crate::world::{current_machine, elapsed};

thread_local! {
    static IS_INTENDED: Cell<fn(&str) -> bool> = const { Cell::new(|_| false) };
    static FIRST_UNINTENDED: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Receives the warnings of the audit log, which are the denials.
pub(crate) struct AuditLog;

impl<S: Subscriber> Layer<S> for AuditLog {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut denial = format!("{} has denied a request at {:?}:", current_machine(), elapsed());
        event.record(&mut |field: &Field, value: &dyn Debug| {
            write!(denial, " {field}={value:?}").unwrap()
        });
        if !IS_INTENDED.get()(&denial) {
            FIRST_UNINTENDED.set(FIRST_UNINTENDED.take().or(Some(denial)));
        }
    }
}

/// Says which denials the test provokes from now on. The function gets the fields of an audit event as text.
pub(crate) fn intend(is_intended: fn(&str) -> bool) {
    IS_INTENDED.set(is_intended);
}

/// Fails with the first unintended denial since the last call.
pub(crate) fn check() -> Result<(), String> {
    FIRST_UNINTENDED.take().map_or(Ok(()), Err)
}
