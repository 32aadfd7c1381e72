//! Takeovers, and the calls on the writer of a log or a ledger.

use std::any::Any;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use inkfast::ledger::EntryId;
use inkfast::{Bytes, Error, Log, LogWriter, PAYLOAD_BYTES_MAX, Reserved};

use crate::call::{Call, CallResult, Started, Work};
use crate::failure::Failure;
use crate::fields::{Fields, Options, Value};
use crate::handles;
use crate::object::{Freed, Object};
use crate::session::{Session, Threads, on_client};
use crate::target::Target;
use crate::{lock, log, reader};

/// The longest lease that the metastore grants.
const LEASE_MAX: Duration = Duration::from_secs(24 * 3600);

pub(crate) struct Writer {
    pub(crate) target: Target,
    freed: Freed,
    /// Last, so that the runtime outlives the writer.
    pub(crate) threads: Arc<Threads>,
}

/// The result of a call of `reserve`.
struct Reservation {
    writer: Weak<Writer>,
    length: usize,
    reserved: Mutex<Option<Reserved<'static>>>,
}

impl Object for Writer {
    fn on_free(&self) {
        // The last call drops the writer later, and the process may have ended by then.
        self.target.warn_of_unconfirmed();
        self.freed.set();
    }
}

impl Object for Reservation {}

/// Starts a takeover or a campaign. The result of the call has the new writer.
pub(crate) fn take_over(client: u64, log: &str, options: u64, is_campaign: bool) -> Started {
    let begin_takeover = Options::read(options, |options| read_takeover(options, is_campaign))?;
    on_client(client, |session| {
        let takeover = begin_takeover(session.client.log(log));
        async move {
            let writer = takeover.await?;
            let epoch = writer.epoch();
            let next_position = writer.status().end;
            let mut fields = fields(Target::Log(writer), session);
            fields.push(("epoch", epoch.into()));
            fields.push(("next", next_position.into()));
            Ok(fields)
        }
    })
}

/// Returns the fields that the result of a call has for every new writer.
pub(crate) fn fields(target: Target, session: Session) -> Fields {
    let writer = Writer { target, freed: Freed::default(), threads: session.threads };
    vec![
        ("writer", Value::Object(Arc::new(writer))),
        ("close_deadline", session.deadlines.close.into()),
        ("unconfirmed_bytes", session.budgets.unconfirmed_bytes.into()),
    ]
}

/// Returns a function that begins the takeover or the campaign that some options describe.
fn read_takeover(
    options: &mut Options,
    is_campaign: bool,
) -> Result<impl FnOnce(Log) -> BoxFuture<'static, Result<LogWriter, Error>> + use<>, Failure> {
    let log_options = log::read_options(options)?;
    let announcement = options.bytes("announce")?;
    let lease = options.duration("lease")?.map(|lease| lease.min(LEASE_MAX));
    if is_campaign && announcement.is_none() {
        return Err(Failure::invalid("a campaign needs the option `announce`"));
    }
    let is_only_existing = options.flag("only_existing")?;
    // An option that does not apply is left unread, so that `Options::read` rejects it.
    let is_only_new = !is_campaign && options.flag("only_new")?;
    let expected_epoch = if is_campaign || is_only_new { None } else { options.number("after")? };

    Ok(move |log: Log| {
        let log = log.with_options(log_options);
        if is_campaign {
            let mut campaign = log.campaign(announcement.unwrap_or_default());
            if let Some(lease) = lease {
                campaign = campaign.with_lease(lease);
            }
            if is_only_existing {
                campaign = campaign.only_existing();
            }
            return campaign.boxed();
        }

        let mut take_over = log.take_over();
        if is_only_new {
            // With no previous epoch, the takeover succeeds only if the log does not exist.
            take_over = take_over.after(None);
        } else if let Some(epoch) = expected_epoch {
            take_over = take_over.after(epoch);
        }
        if is_only_existing {
            take_over = take_over.only_existing();
        }
        if let Some(announcement) = announcement {
            take_over = take_over.announce(announcement);
        }
        if let Some(lease) = lease {
            take_over = take_over.with_lease(lease);
        }
        take_over.boxed()
    })
}

/// Appends a record without waiting, and returns its position. `reservation` is a finished call of `reserve`, or 0.
pub(crate) fn append(writer: u64, reservation: u64, record: &[u8]) -> Result<u64, Failure> {
    let writer = handles::get::<Writer>(writer)?;
    if record.len() > PAYLOAD_BYTES_MAX {
        return Err(Error::EntryTooLarge(record.len()).into());
    }

    let appended = match reservation {
        0 => writer.target.try_append(Bytes::copy_from_slice(record)),
        call => {
            let reserved = writer.take_reservation(&*handles::get(call)?, record.len())?;
            reserved.append(Bytes::copy_from_slice(record)).map(|append| append.position())
        }
    };
    position_of(appended)
}

/// Like `append` without a reservation, but the record may be sent later, in a group.
pub(crate) fn append_grouped(writer: u64, record: &[u8]) -> Result<u64, Failure> {
    let writer = handles::get::<Writer>(writer)?;
    if record.len() > PAYLOAD_BYTES_MAX {
        return Err(Error::EntryTooLarge(record.len()).into());
    }
    position_of(writer.target.try_append_grouped(Bytes::copy_from_slice(record)))
}

fn position_of(appended: Result<u64, Error>) -> Result<u64, Failure> {
    match appended {
        Ok(position) => Ok(position),
        Err(Error::BudgetFull) => Err(Error::BudgetFull.into()),
        // Any other error is reported as the writer's end. The texts are empty, because the caller gets only the code.
        Err(_) => Err(Error::WriterEnded { writer: String::new(), why: String::new() }.into()),
    }
}

/// Starts a call that waits until the writer's budget has room for a record of `length` bytes, and reserves it.
pub(crate) fn reserve(writer: u64, length: u64) -> Started {
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    if length > PAYLOAD_BYTES_MAX {
        return Err(Error::EntryTooLarge(length).into());
    }

    on_writer(writer, None, move |writer| async move {
        // The reservation outlives this task. `append` takes it out of the mutex.
        let reserved = Mutex::new(Some(writer.target.reserve(length).await?));
        let reservation = Reservation { writer: Arc::downgrade(&writer), length, reserved };
        Ok(vec![("reservation", Value::Object(Arc::new(reservation)))])
    })
}

pub(crate) fn confirmed(writer: u64, position: u64) -> Started {
    let object = handles::get::<Writer>(writer)?;
    if let Some(known) = object.target.confirmed(position).now_or_never() {
        return Ok(Call::finished(object.end(known)));
    }
    let work = |it: Arc<Writer>| async move { it.end(it.target.confirmed(position).await) };
    on_writer(writer, Some(position), work)
}

pub(crate) fn read(writer: u64, options: u64) -> Started {
    let writer = handles::get::<Writer>(writer)?;
    let range = Options::read(options, reader::read_range)?;
    Ok(reader::open(writer.target.read(range), &writer.threads))
}

pub(crate) fn flush(writer: u64) -> Started {
    on_writer(
        writer,
        first_unconfirmed(writer)?,
        |it| async move { it.end(it.target.flush().await) },
    )
}

pub(crate) fn ensure_linearizable(writer: u64) -> Started {
    on_writer(writer, None, |it| async move {
        it.end(it.target.log("ensure_linearizable")?.ensure_linearizable().await)
    })
}

pub(crate) fn closed(writer: u64) -> Started {
    on_writer(writer, None, |it| async move { Err(it.target.closed().await.into()) })
}

pub(crate) fn close(writer: u64, options: u64) -> Started {
    let seals = Options::read(options, |options| options.flag("seal"))?;
    on_writer(writer, first_unconfirmed(writer)?, move |it| async move {
        it.end(if seals { it.target.log("seal")?.seal().await } else { it.target.close().await })
    })
}

/// Starts a call that closes a ledger at its last add confirmed.
pub(crate) fn close_at_last_add_confirmed(writer: u64) -> Started {
    on_writer(writer, first_unconfirmed(writer)?, |it| async move {
        let writer = it.target.ledger("close_at_last_add_confirmed")?;
        let last_entry = writer.close_at_last_add_confirmed().await?;
        Ok(vec![("last_entry", last_entry.map(EntryId::get).into())])
    })
}

/// Returns a finished call whose fields are the writer's current status.
pub(crate) fn status(writer: u64) -> Started {
    let writer = &handles::get::<Writer>(writer)?.target;
    let status = writer.status();
    Ok(Call::finished(Ok(vec![
        ("is_closed", writer.is_closed().into()),
        ("end", status.end.into()),
        ("unconfirmed_records", status.unconfirmed_records.into()),
        ("unconfirmed_bytes", status.unconfirmed_bytes.into()),
        ("oldest_unconfirmed", status.oldest_unconfirmed.into()),
        ("latency_us", u64::try_from(status.latency.as_micros()).ok().into()),
        ("missing_bookies", status.missing_bookies.into()),
        ("bookie_failures", status.bookie_failures.into()),
        ("length", writer.length().into()),
        ("last_entry", writer.last_add_confirmed().into()),
        ("bookies", status.bookies.iter().map(ToString::to_string).collect()),
    ])))
}

fn first_unconfirmed(writer: u64) -> Result<Option<u64>, Failure> {
    let writer = &handles::get::<Writer>(writer)?.target;
    let Some(last) = writer.status().end.checked_sub(1) else { return Ok(None) };
    // Unless position 0 is unconfirmed, this returns the end of the confirmed records at once.
    let first = writer.confirmed(0).now_or_never().and_then(Result::ok).unwrap_or_default();
    Ok((first <= last).then_some(first))
}

/// Starts a call that runs `work`, and fails if the writer is freed first.
///
/// `awaited_position` is the first record that the call waits for, whose outcome the error then reports as unknown.
/// With `None`, the error says only that the writer is closed.
fn on_writer<F: Work>(
    writer: u64,
    awaited_position: Option<u64>,
    work: impl FnOnce(Arc<Writer>) -> F,
) -> Started {
    let writer = handles::get::<Writer>(writer)?;
    let work = work(Arc::clone(&writer));
    Ok(Arc::clone(&writer.threads).call(async move {
        writer
            .freed
            .unless(work)
            .await
            .unwrap_or_else(|| Err(writer.target.freed_error(awaited_position)))
    }))
}

impl Writer {
    /// Returns the result of a call that has waited for records. An unknown outcome gets its cause.
    fn end(&self, outcome: Result<u64, Error>) -> CallResult {
        let error = match outcome {
            Ok(end) => return Ok(vec![("end", end.into())]),
            Err(error) => error,
        };
        // Unlike the writer of a log, that of a ledger does not find out what became of its unconfirmed entries.
        if let Target::Ledger(writer) = &self.target
            && writer.is_closed()
            && writer.status().end > EntryId::after(writer.last_add_confirmed()).get()
        {
            return Err(Failure::EntriesInDoubt(error));
        }
        // An outcome is unknown only once the writer has terminated, so the cause is ready.
        if matches!(error, Error::Unknown { .. })
            && let Some(cause) = self.target.closed().now_or_never()
        {
            return Err(Failure::UnknownOutcome { error, cause: Failure::from(cause).message() });
        }
        Err(error.into())
    }

    /// Takes the reservation out of a finished call of `reserve`, for a record of `length` bytes.
    ///
    /// Fails if the reservation is another writer's, is too small, or was used already.
    fn take_reservation(
        self: &Arc<Self>,
        call: &Call,
        length: usize,
    ) -> Result<Reserved<'static>, Failure> {
        let invalid = || Failure::invalid("invalid reservation");
        let object: Arc<dyn Object> = call.object("reservation").ok_or_else(invalid)?;
        let object = object as Arc<dyn Any + Send + Sync>;
        let Ok(reservation) = object.downcast::<Reservation>() else { return Err(invalid()) };

        let is_of_this_writer = reservation.writer.as_ptr() == Arc::as_ptr(self);
        if !is_of_this_writer || length > reservation.length {
            return Err(invalid());
        }
        lock(&reservation.reserved).take().ok_or_else(invalid)
    }
}
