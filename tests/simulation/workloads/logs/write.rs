//! Takes logs over and writes them. Some writers close their log, and others just vanish or stay until
//! they are fenced.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join3, poll_immediate};
use inkfast::{Append, Error, Log, LogWriter};
use tokio::time::sleep;

use super::answers::Takeover;
use super::{any_log, content};
use crate::workloads::{RETRY_PAUSE, Session};

/// How long an append may take: until its ledger is given up, another one is added, and its fate is
/// known.
pub(super) const APPEND_SECONDS: u64 = 190;

pub(crate) async fn write(session: Session) {
    while !session.oracle.is_over() {
        let log = any_log(&session);
        match take_over(&session, &log).await {
            Ok((takeover, writer)) => {
                let window = if fastrand::bool() { 1 } else { fastrand::usize(2..100) };
                let answers = &session.oracle.logs;
                let mut fenced = pin!(writer.closed());
                // The wait begins before anything is written.
                let _ = poll_immediate(&mut fenced).await;
                let is_written = AtomicBool::new(false);
                let write = async {
                    append_all(&session, &log, &writer, window).await;
                    is_written.store(true, Ordering::Relaxed);
                };
                let look = look(&session, &log, &writer, &is_written);
                join3(write, look, replace_writer(&session, &log)).await;
                session.pause(if fastrand::bool() { 0 } else { 5000 }).await;
                let why = if answers.is_taken_over(log.name(), &takeover) {
                    Some(session.call("log.fenced", APPEND_SECONDS, fenced).await)
                } else {
                    fenced.now_or_never()
                };
                if let Some(Error::Fenced(_)) = why {
                    answers.on_fenced(&session.oracle, log.name(), &takeover);
                }
            }
            Err(error) => failed(&session, &log, &error).await,
        }
        session.pause(if fastrand::bool() { 200 } else { 3000 }).await;
    }
}

/// Takes some logs over while they are written, or while their writer is idle.
async fn replace_writer(session: &Session, log: &Log) {
    if fastrand::u8(..4) == 0 {
        session.pause(3000).await;
        // The writer has to notice it in any case.
        let _ = take_over(session, log).await;
    }
}

pub(super) async fn take_over(
    session: &Session,
    log: &Log,
) -> Result<(Takeover, LogWriter), Error> {
    // Some follow the leader, as a standby does, and take the log over from that one only.
    let leader = match fastrand::u8(..4) {
        0 => session.call("log.leaders", 90, log.leaders().next()).await.transpose()?,
        _ => None,
    };
    let mut takeover = session.oracle.logs.begin_takeover(log.name());
    let taking = match &leader {
        Some(leader) => log.take_over().after(leader.epoch).announce("a standby"),
        None => log.take_over(),
    };
    let writer = session.call("log.writer", 90, taking).await?;
    if leader.is_some_and(|leader| leader.epoch >= Some(writer.epoch())) {
        session.oracle.violation(format!("log {}: epoch {} is old", log.name(), writer.epoch()));
    }
    session.oracle.logs.end_takeover(log.name(), &mut takeover);
    session.oracle.count("logs taken over");
    Ok((takeover, writer))
}

/// Appends records until an append fails or enough are written.
async fn append_all(session: &Session, log: &Log, writer: &LogWriter, window: usize) {
    let mut in_flight = VecDeque::new();
    // Some write little, so that a log often changes hands.
    let count = fastrand::u64(1..if fastrand::bool() { 50 } else { 2000 });
    // Others take the log over while a writer is idle.
    let pause_ms = if window == 1 { [0, 300, 300, 10_000][fastrand::usize(..4)] } else { 0 };
    let mut next = None;
    for _ in 0..count {
        if session.oracle.is_over() {
            break;
        }
        let position = match next {
            Some(next) => next,
            // Only a writer that waits knows the next position.
            None => match current(session, log, writer).await {
                Ok(current) => current,
                Err(error) => return failed(session, log, &error).await,
            },
        };
        let record = content(log.name(), writer.epoch(), position);
        match session.call("log.append", APPEND_SECONDS, writer.append(record)).await {
            Ok(append) => {
                if append.position() != position {
                    session.oracle.violation(format!("{position} became {}", append.position()));
                }
                in_flight.push_back(append);
            }
            Err(error) => {
                failed(session, log, &error).await;
                break;
            }
        }
        next = (window > 1 || fastrand::u8(..8) > 0).then_some(position + 1);
        if in_flight.len() >= window && !confirm_next(session, log, writer, &mut in_flight).await {
            break;
        }
        session.pause(pause_ms).await;
    }
    if fastrand::u8(..4) == 0 {
        return;
    }
    while confirm_next(session, log, writer, &mut in_flight).await {}
    if fastrand::bool() {
        match session.call("log.close", 130, writer.close()).await {
            Ok(end) if next.is_some_and(|next| end > next) => {
                session.oracle.violation(format!("closed at {end}, after {next:?}"));
            }
            Ok(_) => session.oracle.count("logs closed"),
            Err(error) => failed(session, log, &error).await,
        }
    }
}

/// Has the writer look again and again whether the log is its own, also while it is rolled.
async fn look(session: &Session, log: &Log, writer: &LogWriter, is_written: &AtomicBool) {
    while !is_written.load(Ordering::Relaxed) && current(session, log, writer).await.is_ok() {
        sleep(Duration::from_millis(fastrand::u64(..20))).await;
    }
}

/// Returns the position of the next record: after all that any client was told of.
pub(super) async fn current(
    session: &Session,
    log: &Log,
    writer: &LogWriter,
) -> Result<u64, Error> {
    let told = session.oracle.logs.end(log.name());
    let current = session.call("log.current", APPEND_SECONDS, writer.ensure_linearizable()).await?;
    if current < told {
        let late = format!("log {}: {current} is current, and {told} was known", log.name());
        session.oracle.violation(late);
    }
    Ok(current)
}

/// Waits for the first append in flight. Returns false if it failed, or if there is none.
async fn confirm_next(
    session: &Session,
    log: &Log,
    writer: &LogWriter,
    in_flight: &mut VecDeque<Append>,
) -> bool {
    let Some(append) = in_flight.pop_front() else { return false };
    let (answers, epoch, position) = (&session.oracle.logs, writer.epoch(), append.position());
    match session.call("log confirmation", APPEND_SECONDS, append).await {
        Ok(_) => {
            answers.on_record(&session.oracle, log.name(), position, epoch);
            session.oracle.count("records confirmed");
            true
        }
        Err(error) => {
            if matches!(error, Error::Fenced(_)) {
                answers.on_rejected(&session.oracle, log.name(), position, epoch);
                session.oracle.count("records rejected");
            }
            failed(session, log, &error).await;
            // The others may have had another fate.
            !in_flight.is_empty()
        }
    }
}

pub(super) async fn failed(session: &Session, log: &Log, error: &Error) {
    session.oracle.logs.on_error(&session.oracle, log.name(), error);
    sleep(RETRY_PAUSE).await;
}
