//! The exported functions. They convert pointers, and keep panics from reaching the caller.
//!
//! # Safety
//! A pointer with a length must be valid for that many bytes during the call, and a name must end with a NUL.
#![expect(unsafe_code, reason = "the boundary to C")]

use std::ffi::{CStr, c_char, c_int};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Once};
use std::time::Duration;
use std::{ptr, slice};

use inkfast::Bytes;

use crate::call::Call;
use crate::failure::{Failure, OK};
use crate::fields::{OptionSet, Options, Value};
use crate::log::on_log;
use crate::process::{after_fork, before_fork};
use crate::queue::Queue;
use crate::{events, handles, ledger, log, reader, session, writer};

type ForkHandler = Option<extern "C" fn()>;

unsafe extern "C" {
    safe fn pthread_atfork(prepare: ForkHandler, parent: ForkHandler, child: ForkHandler) -> c_int;
}

/// Bytes of the caller. Only the caller can create this, and promises that it is valid.
#[repr(transparent)]
struct Input(*const u8);

/// A buffer of the caller, which need not be initialized.
#[repr(transparent)]
struct Output(*mut u8);

/// A name that ends with a NUL.
#[repr(transparent)]
struct Name(*const c_char);

impl Input {
    fn bytes(&self, length: u64) -> Result<&[u8], Failure> {
        match checked_length(self.0, length)? {
            0 => Ok(&[]),
            // SAFETY: The caller promises that many bytes.
            length => Ok(unsafe { slice::from_raw_parts(self.0, length) }),
        }
    }

    fn text(&self, length: u64) -> Result<&str, Failure> {
        str::from_utf8(self.bytes(length)?).map_err(|_| Failure::invalid("a name must be UTF-8"))
    }
}

impl Output {
    /// Returns the size of the buffer, and a function that appends to it as far as there is room.
    fn writer(&self, size: u64) -> Result<(usize, impl FnMut(&[u8])), Failure> {
        let size = checked_length(self.0, size)?;
        let mut written = 0;
        Ok((size, move |bytes: &[u8]| {
            let count = bytes.len().min(size - written);
            // The pointer of an empty buffer may be NULL.
            if count > 0 {
                // SAFETY: The caller promises `size` bytes, and has no pointer to ours.
                unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), self.0.add(written), count) };
            }
            written += count;
        }))
    }

    /// Copies as many bytes as fit, and returns the number of all.
    fn copy(&self, size: u64, bytes: &[u8]) -> Result<u64, Failure> {
        let (_, mut write) = self.writer(size)?;
        write(bytes);
        Ok(bytes.len() as u64)
    }
}

impl Name {
    fn text(&self) -> Result<&str, Failure> {
        checked_length(self.0.cast(), 1)?;
        // SAFETY: The caller promises the NUL.
        unsafe { CStr::from_ptr(self.0) }
            .to_str()
            .map_err(|_| Failure::invalid("a name must be UTF-8"))
    }
}

fn checked_length(pointer: *const u8, length: u64) -> Result<usize, Failure> {
    let length = isize::try_from(length).ok().filter(|length| *length == 0 || !pointer.is_null());
    length
        .map(isize::unsigned_abs)
        .ok_or_else(|| Failure::invalid("a pointer is NULL, or its length is out of range"))
}

/// Runs the body of an exported function, and turns a panic into an error. The first call installs the fork handlers.
fn guarded<T>(function: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    static FORK_HANDLER: Once = Once::new();
    FORK_HANDLER.call_once(|| {
        pthread_atfork(Some(before_fork), Some(after_fork), Some(handles::after_fork_in_child));
    });
    catch_unwind(AssertUnwindSafe(function)).unwrap_or(Err(Failure::Internal))
}

fn code(function: impl FnOnce() -> Result<(), Failure>) -> i32 {
    guarded(function).map_or_else(|failure| failure.code(), |()| OK)
}

/// Returns a number, or a negated error code.
fn number(function: impl FnOnce() -> Result<u64, Failure>) -> i64 {
    guarded(function).map_or_else(|failure| (-failure.code()).into(), saturated)
}

/// Returns a field of a result, or -1.
fn field(function: impl FnOnce() -> Result<Option<u64>, Failure>) -> i64 {
    guarded(function).ok().flatten().map_or(-1, saturated)
}

fn saturated(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Exports functions that return a call. One that fails at once returns a failed call.
macro_rules! calls {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $body:block)*) => {
        $(
            #[unsafe(no_mangle)]
            extern "C" fn $name($($argument: $type),*) -> u64 {
                handles::insert(guarded(|| $body).unwrap_or_else(|failure| Call::finished(Err(failure))))
            }
        )*
    };
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_version(buffer: Output, size: u64) -> i64 {
    number(|| buffer.copy(size, env!("CARGO_PKG_VERSION").as_bytes()))
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_free(handle: u64) -> i32 {
    code(|| handles::free(handle))
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_options_new() -> u64 {
    guarded(|| Ok(handles::insert(Arc::<OptionSet>::default()))).unwrap_or_default()
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_options_number(options: u64, name: Name, value: i64) -> i32 {
    code(|| {
        let value = u64::try_from(value).map_err(Failure::invalid)?;
        handles::get::<OptionSet>(options)?.set(name.text()?, Value::Number(value));
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_options_bytes(options: u64, name: Name, bytes: Input, length: u64) -> i32 {
    code(|| {
        let value = Bytes::copy_from_slice(bytes.bytes(length)?);
        handles::get::<OptionSet>(options)?.set(name.text()?, Value::Bytes(value));
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_wait(call: u64, timeout: i64) -> i32 {
    guarded(|| Ok(handles::get::<Call>(call)?.wait(timeout)))
        .unwrap_or_else(|failure| failure.code())
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_result_number(call: u64, name: Name, index: u64) -> i64 {
    field(|| Ok(handles::get::<Call>(call)?.number(name.text()?, index)))
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_result_bytes(
    call: u64,
    name: Name,
    index: u64,
    buffer: Output,
    size: u64,
) -> i64 {
    field(|| {
        let call = handles::get::<Call>(call)?;
        let Some(bytes) = call.bytes(name.text()?, index) else { return Ok(None) };
        Ok(Some(buffer.copy(size, &bytes)?))
    })
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_queue_new() -> u64 {
    guarded(|| Ok(handles::insert(Arc::new(Queue::new().map_err(Failure::invalid)?))))
        .unwrap_or_default()
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_queue_fd(queue: u64) -> i32 {
    guarded(|| Ok(handles::get::<Queue>(queue)?.descriptor()))
        .unwrap_or_else(|failure| -failure.code())
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_notify(call: u64, queue: u64) -> i32 {
    code(|| {
        handles::get::<Call>(call)?.notify(handles::get(queue)?, call);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_queue_next(queue: u64, timeout: i64) -> i64 {
    number(|| handles::get::<Queue>(queue)?.next(timeout))
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_append(writer: u64, reservation: u64, bytes: Input, length: u64) -> i64 {
    number(|| writer::append(writer, reservation, bytes.bytes(length)?))
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_append_grouped(writer: u64, bytes: Input, length: u64) -> i64 {
    number(|| writer::append_grouped(writer, bytes.bytes(length)?))
}

#[unsafe(no_mangle)]
extern "C" fn inkfast_take(reader: u64, buffer: Output, size: u64) -> i64 {
    number(|| {
        let (size, write) = buffer.writer(size)?;
        Ok(reader::take(reader, size, write)? as u64)
    })
}

calls! {
    fn inkfast_connect(options: u64) { session::connect(options) }
    fn inkfast_disconnect(client: u64) { session::disconnect(client) }
    fn inkfast_list_logs(client: u64) { session::list_logs(client) }
    fn inkfast_list_bookies(client: u64) { session::list_bookies(client) }
    fn inkfast_metrics(client: u64) { session::metrics(client) }

    fn inkfast_create_ledger(client: u64, options: u64, custom_metadata: u64) {
        ledger::create(client, options, custom_metadata)
    }
    fn inkfast_open_ledger(client: u64, id: u64) { ledger::open(client, id) }
    fn inkfast_recover_ledger(client: u64, id: u64) { ledger::recover(client, id) }
    fn inkfast_delete_ledger(client: u64, id: u64) { ledger::delete(client, id) }
    fn inkfast_list_ledgers(client: u64, options: u64) { ledger::list(client, options) }
    fn inkfast_ledger_metadata(ledger: u64) { ledger::metadata(ledger) }
    fn inkfast_last_add_confirmed(ledger: u64) { ledger::last_add_confirmed(ledger) }
    fn inkfast_ledger_read(ledger: u64, options: u64) { ledger::read(ledger, options) }
    fn inkfast_ledger_fetch(ledger: u64, from: u64, to: u64) { ledger::fetch(ledger, from, to) }
    fn inkfast_ledger_length(ledger: u64) { ledger::length(ledger) }
    fn inkfast_writer_metadata(writer: u64) { ledger::metadata_of_writer(writer) }
    fn inkfast_writer_fetch(writer: u64, from: u64, to: u64) { ledger::fetch_of_writer(writer, from, to) }
    fn inkfast_close_at_last_add_confirmed(writer: u64) { writer::close_at_last_add_confirmed(writer) }

    fn inkfast_take_over(client: u64, log: Input, length: u64, options: u64) {
        writer::take_over(client, log.text(length)?, options, false)
    }
    fn inkfast_campaign(client: u64, log: Input, length: u64, options: u64) {
        writer::take_over(client, log.text(length)?, options, true)
    }
    fn inkfast_reserve(writer: u64, length: u64) { writer::reserve(writer, length) }
    fn inkfast_confirmed(writer: u64, position: u64) { writer::confirmed(writer, position) }
    fn inkfast_flush(writer: u64) { writer::flush(writer) }
    fn inkfast_ensure_linearizable(writer: u64) { writer::ensure_linearizable(writer) }
    fn inkfast_closed(writer: u64) { writer::closed(writer) }
    fn inkfast_close(writer: u64, options: u64) { writer::close(writer, options) }
    fn inkfast_status(writer: u64) { writer::status(writer) }

    fn inkfast_read(client: u64, log: Input, length: u64, options: u64) {
        reader::read(client, log.text(length)?, options)
    }
    fn inkfast_writer_read(writer: u64, options: u64) { writer::read(writer, options) }
    fn inkfast_leaders(client: u64, log: Input, length: u64) { reader::leaders(client, log.text(length)?) }
    fn inkfast_events(level: i32) { events::open(level) }
    fn inkfast_consumer(client: u64, log: Input, length: u64, cursor: Input, cursor_length: u64, options: u64) {
        reader::consumer(client, log.text(length)?, cursor.text(cursor_length)?.to_owned(), options)
    }
    fn inkfast_ready(reader: u64) { reader::ready(reader) }
    fn inkfast_commit(consumer: u64, position: u64) { reader::commit(consumer, position) }
    fn inkfast_lag(consumer: u64, position: u64) { reader::lag(consumer, position) }
    fn inkfast_records_behind(consumer: u64, position: u64) { reader::records_behind(consumer, position) }
    fn inkfast_seek(consumer: u64, position: u64) { reader::seek(consumer, position) }

    fn inkfast_info(client: u64, log: Input, length: u64) { on_log(client, log.text(length)?, log::info) }
    fn inkfast_first(client: u64, log: Input, length: u64) { on_log(client, log.text(length)?, log::first) }
    fn inkfast_end(client: u64, log: Input, length: u64) { on_log(client, log.text(length)?, log::end) }
    fn inkfast_last(client: u64, log: Input, length: u64) { on_log(client, log.text(length)?, log::last) }
    fn inkfast_created(client: u64, log: Input, length: u64) { on_log(client, log.text(length)?, log::created) }
    fn inkfast_seal(client: u64, log: Input, length: u64) { on_log(client, log.text(length)?, log::seal) }
    fn inkfast_delete(client: u64, log: Input, length: u64) { on_log(client, log.text(length)?, log::delete) }
    fn inkfast_retention(client: u64, log: Input, length: u64) { on_log(client, log.text(length)?, log::retention) }
    fn inkfast_roll(client: u64, log: Input, length: u64) { on_log(client, log.text(length)?, log::roll) }
    fn inkfast_properties(client: u64, log: Input, length: u64) { on_log(client, log.text(length)?, log::properties) }
    fn inkfast_cursors(client: u64, log: Input, length: u64) { on_log(client, log.text(length)?, log::cursors) }
    fn inkfast_get_options(client: u64, log: Input, length: u64) {
        on_log(client, log.text(length)?, log::get_options)
    }
    fn inkfast_position_at(client: u64, log: Input, length: u64, time: u64) {
        on_log(client, log.text(length)?, |log| log::position_at(log, Duration::from_millis(time)))
    }
    fn inkfast_position_at_us(client: u64, log: Input, length: u64, time: u64) {
        on_log(client, log.text(length)?, |log| log::position_at(log, Duration::from_micros(time)))
    }
    fn inkfast_trim_older_us(client: u64, log: Input, length: u64, time: u64) {
        on_log(client, log.text(length)?, |log| log::trim_older(log, Duration::from_micros(time)))
    }
    fn inkfast_set_properties(client: u64, log: Input, length: u64, log_id: u64, version: u64, values: u64) {
        let values = Options::read(values, Options::all_bytes)?;
        on_log(client, log.text(length)?, |log| log::set_properties(log, values, log_id, version))
    }
    fn inkfast_outcome(client: u64, log: Input, length: u64, epoch: u64, position: u64) {
        on_log(client, log.text(length)?, |log| log::outcome(log, epoch, position))
    }
    fn inkfast_trim_consumed(client: u64, log: Input, length: u64, before: u64) {
        on_log(client, log.text(length)?, |log| log::trim(log, before))
    }
    fn inkfast_trim_forced(client: u64, log: Input, length: u64, before: u64) {
        on_log(client, log.text(length)?, |log| log::trim_forced(log, before))
    }
    fn inkfast_trim(client: u64, log: Input, length: u64, before: u64) {
        on_log(client, log.text(length)?, |log| log::trim(log, before))
    }
    fn inkfast_set_options(client: u64, log: Input, length: u64, options: u64) {
        let options = Options::read(options, log::read_options)?;
        on_log(client, log.text(length)?, |log| log::set_options(log, options))
    }
    fn inkfast_set_retention(client: u64, log: Input, length: u64, options: u64) {
        let retention = Options::read(options, log::read_retention)?;
        on_log(client, log.text(length)?, |log| log::set_retention(log, retention))
    }
    fn inkfast_cursor_get(client: u64, log: Input, length: u64, cursor: Input, cursor_length: u64) {
        let cursor = cursor.text(cursor_length)?.to_owned();
        on_log(client, log.text(length)?, |log| log::cursor_get(log, cursor))
    }
    fn inkfast_cursor_set(
        client: u64, log: Input, length: u64, cursor: Input, cursor_length: u64, position: u64, version: u64
    ) {
        let cursor = cursor.text(cursor_length)?.to_owned();
        on_log(client, log.text(length)?, |log| log::cursor_set(log, cursor, position, version))
    }
    fn inkfast_cursor_delete(client: u64, log: Input, length: u64, cursor: Input, cursor_length: u64) {
        let cursor = cursor.text(cursor_length)?.to_owned();
        on_log(client, log.text(length)?, |log| log::cursor_delete(log, cursor))
    }
}
