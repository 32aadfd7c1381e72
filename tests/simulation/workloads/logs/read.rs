//! Reads logs, follows them from writer to writer, and trims them.

use std::time::Duration;

use inkfast::{Error, Log, Record, Records};
use tokio::time::timeout;

use super::any_log;
use super::write::{current, failed, take_over};
use crate::workloads::Session;

/// How long a follower waits for a record before it takes the log over or begins again.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a follower may have to wait for a record that is confirmed: longer than things go wrong.
pub(super) const TAIL_SECONDS: u64 = 90;

/// Reads what is confirmed from a random position on, and sometimes trims the log before.
pub(crate) async fn read(session: Session) {
    while !session.oracle.is_over() {
        session.pause(2000).await;
        let log = any_log(&session);
        let end = session.oracle.logs.end(log.name());
        if end == 0 {
            continue;
        }
        if fastrand::u8(..8) == 0 {
            let before = fastrand::u64(..=end);
            session.oracle.logs.on_trim(log.name(), before);
            match session.call("log.trim", 90, log.trim_forced(before)).await {
                Ok(first) if !session.oracle.logs.may_begin_at(log.name(), first) => {
                    session.oracle.violation(format!("log {} begins at {first}", log.name()));
                }
                Ok(_) => session.oracle.count("logs trimmed"),
                Err(error) => failed(&session, &log, &error).await,
            }
        }
        read_from(&session, &log, fastrand::u64(..=end)).await;
    }
}

async fn read_from(session: &Session, log: &Log, mut next: u64) {
    let answers = &session.oracle.logs;
    let confirmed_end = answers.end(log.name());
    let mut records = log.read(next..);
    let mut previous = None;
    let is_slow = fastrand::bool();
    loop {
        // What is certain when the reader gets to the end belongs to what it reads.
        let certain_end = answers.certain_end(log.name());
        match session.call("log.read", 60, records.next()).await {
            Some(Ok(record)) => {
                answers.on_read(&session.oracle, log.name(), previous, &record);
                previous = Some(record.position);
                next = record.position + 1;
            }
            Some(Err(Error::Incomplete(_))) | None if next < certain_end => {
                let early =
                    format!("a read of log {} ended at {next}, not {certain_end}", log.name());
                return session.oracle.violation(early);
            }
            Some(Err(Error::Incomplete(_))) => return,
            Some(Err(error)) => return failed(session, log, &error).await,
            None if next < confirmed_end => {
                let silent = format!(
                    "a read of log {} silently ended at {next}, not {confirmed_end}",
                    log.name()
                );
                return session.oracle.violation(silent);
            }
            None => return,
        }
        if is_slow {
            session.fall_behind().await;
        }
    }
}

/// Follows logs.
pub(crate) async fn follow(session: Session) {
    while !session.oracle.is_over() {
        session.pause(500).await;
        let log = any_log(&session);
        let mut next = session.oracle.logs.end(log.name());
        if next == 0 {
            continue;
        }
        let mut records: Records = log.tail(next);
        let mut previous = None;
        while let Some(record) = next_record(&session, &log, &mut records, next).await {
            match record {
                Ok(record) => {
                    let answers = &session.oracle.logs;
                    answers.on_read(&session.oracle, log.name(), previous, &record);
                    previous = Some(record.position);
                    next = record.position + 1;
                }
                Err(error) => failed(&session, &log, &error).await,
            }
            if session.oracle.is_over() {
                return;
            }
        }
    }
}

/// Waits for the record at the position `next` of a tail. Returns none if the log ends there, or if that is
/// not known.
async fn next_record(
    session: &Session,
    log: &Log,
    records: &mut Records,
    next: u64,
) -> Option<Result<Record, Error>> {
    if let Ok(record) = timeout(PATIENCE, records.next()).await {
        return record;
    }
    if fastrand::bool() {
        return None;
    }
    let (_, writer) = take_over(session, log).await.ok()?;
    let end = current(session, log, &writer).await.ok()?;
    if next >= end {
        return None;
    }
    session.call("tail of a log", TAIL_SECONDS, records.next()).await
}
