//! Command output: text, tables and JSON.

use std::borrow::Cow;
use std::fmt;
use std::io::{self, Write};
use std::iter::repeat_n;
use std::ops::Range;
use std::pin::pin;
use std::time::{SystemTime, UNIX_EPOCH};

use inkfast_text::shell::is_unprintable;
use serde::Serialize;
use time::OffsetDateTime;
use tokio::time::{Duration, sleep};

pub(crate) use inkfast_control::text::counted;
pub(crate) use progress::Progress;
pub(crate) use socket_events::RewordSocketEvents;

pub(crate) mod daemon;
mod line_queue;
mod progress;
mod socket_events;
pub(crate) mod systemd;

/// How long a command waits before it reports what it is waiting for.
pub(crate) const LONG: Duration = Duration::from_secs(2);

#[derive(Clone, clap::Args)]
pub(crate) struct Output {
    /// The output format
    #[arg(short = 'o', long = "output", value_enum, default_value_t = Format::Table)]
    pub(crate) format: Format,
}

#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    Table,
    /// Machine-readable JSON
    Json,
}

impl Output {
    /// Prints a value in the chosen format, as [`print_line`] does.
    pub(crate) fn print(&self, value: &(impl Serialize + fmt::Display)) -> io::Result<()> {
        print_line(self.format(value)?)
    }

    /// Returns a value in the chosen format.
    pub(crate) fn format(&self, value: &(impl Serialize + fmt::Display)) -> io::Result<String> {
        Ok(match self.format {
            Format::Table => value.to_string(),
            Format::Json => serde_json::to_string_pretty(value)?,
        })
    }
}

/// Returns a table whose columns are as wide as their widest cell. The first `numbers` columns are aligned
/// on the right.
pub(crate) fn table<const N: usize>(
    heads: [&str; N],
    numbers: usize,
    rows: &[[String; N]],
) -> String {
    let chars = |cell: &str| escaped(cell).chars().count();
    let mut widths = heads.map(chars);
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = chars(cell).max(*width);
        }
    }
    let mut text = String::new();
    let rows = rows.iter().map(|row| row.each_ref().map(String::as_str));
    for cells in [heads].into_iter().chain(rows) {
        let start = text.len();
        for (column, (cell, width)) in cells.into_iter().zip(widths).enumerate() {
            let padding = width - chars(cell);
            let before = if column < numbers { padding } else { 0 };
            text.extend(repeat_n(' ', before));
            text.push_str(&escaped(cell));
            text.extend(repeat_n(' ', padding - before));
            text.push_str("  ");
        }
        // Remove the spaces at the end of the row.
        text.truncate(start + text[start..].trim_end().len());
        text.push('\n');
    }
    text.pop();
    text
}

/// Escapes the characters that could alter a terminal, break a line or reorder it. The escapes are those of JSON.
pub(crate) fn escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unprintable) {
        return text.into();
    }

    let mut result = String::new();
    for character in text.chars() {
        if is_unprintable(character) {
            result += &format!("\\u{:04x}", u32::from(character));
        } else {
            result.push(character);
        }
    }
    result.into()
}

/// Escapes everything but the line breaks, and adds a final one.
fn escaped_lines(text: impl fmt::Display) -> String {
    let mut result = String::new();
    for line in text.to_string().split('\n') {
        result.push_str(&escaped(line));
        result.push('\n');
    }
    result
}

/// Formats a Unix time in milliseconds as a UTC date and time.
pub(crate) fn date(unix_time_ms: u64) -> String {
    let seconds = i64::try_from(unix_time_ms / 1000).unwrap_or(i64::MAX);
    match OffsetDateTime::from_unix_timestamp(seconds) {
        Ok(time) => format!("{} {:02}:{:02}", time.date(), time.hour(), time.minute()),
        Err(_) => "after the year 9999".to_owned(),
    }
}

/// Formats a time to the millisecond, as options accept it.
pub(crate) fn exact_date(time: SystemTime) -> String {
    const YEAR_10000_MS: u64 = 253_402_300_800_000;
    let time_ms = to_unix_ms(time);
    if time_ms >= YEAR_10000_MS {
        return date(time_ms);
    }
    format!("{}:{:02}.{:03}Z", date(time_ms).replace(' ', "T"), time_ms / 1000 % 60, time_ms % 1000)
}

/// Formats a value, or a dash if there is none.
pub(crate) fn or_dash(value: Option<impl fmt::Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats a number of records, such as `1 record` or `2 records`.
pub(crate) fn records(count: u64) -> String {
    format!("{count} record{}", if count == 1 { "" } else { "s" })
}

/// Describes consecutive records, such as `3 records, at positions 0 to 2`.
pub(crate) fn records_at(positions: Range<u64>) -> String {
    let Range { start, end } = positions;
    match end.saturating_sub(start) {
        0 => "no records".to_owned(),
        1 => format!("1 record, at position {start}"),
        count => format!("{count} records, at positions {start} to {}", end - 1),
    }
}

/// Returns a time as Unix time in milliseconds.
pub(crate) fn to_unix_ms(time: SystemTime) -> u64 {
    to_ms(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Returns a duration in milliseconds.
pub(crate) fn to_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Awaits `work`, and prints `what` on standard error if it takes longer than 2 s.
pub(crate) async fn say_if_long<F: Future>(what: &str, work: F) -> F::Output {
    let mut work = pin!(work);
    tokio::select! {
        done = &mut work => return done,
        () = sleep(LONG) => note(what),
    }
    work.await
}

/// Prints a diagnostic line on standard error.
pub(crate) fn note(line: impl fmt::Display) {
    // Ignore errors, because a diagnostic that cannot be printed must not fail the command.
    let _ = Stderr.write_all(escaped_lines(line).as_bytes());
}

/// Prints a line of progress or results. Ignores a broken pipe, as caused by `head`, so that the
/// command's effect and exit status stay the same.
pub(crate) fn print_line(line: impl fmt::Display) -> io::Result<()> {
    match write_line(line) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Writes and flushes a line. For commands that only print, and therefore exit on a broken pipe.
///
/// A daemon only queues the line, so that a slow reader cannot block it.
pub(crate) fn write_line(line: impl fmt::Display) -> io::Result<()> {
    let line = escaped_lines(line);
    if let Some(queue) = daemon::stdout_queue() {
        // A script that has seen the line `ready` expects the earlier events to be on standard error already.
        daemon::flush();
        queue.push(line.as_bytes());
        return Ok(());
    }

    progress::suspend(|| {
        let mut stdout = io::stdout().lock();
        stdout.write_all(line.as_bytes())?;
        stdout.flush()
    })
}

/// Standard error, for whole lines. They neither garble a progress bar nor block a daemon.
pub(crate) struct Stderr;

impl Write for Stderr {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        match daemon::stderr_queue() {
            Some(queue) => queue.push(lines),
            None => progress::suspend(|| io::stderr().write_all(lines))?,
        }
        Ok(lines.len())
    }

    /// Does nothing, because each line is passed on at once.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_of_a_table_never_touch() {
        let row = |cells: [&str; 3]| cells.map(str::to_owned);
        let rows = [row(["1", "63210894790677", "a"]), row(["31244000", "2", "bc"])];
        assert_eq!(
            table(["BYTES", "EPOCH", "LOG"], 2, &rows),
            "   BYTES           EPOCH  LOG\n       1  63210894790677  a\n31244000               2  bc"
        );
    }

    #[test]
    fn control_characters_are_escaped_and_json_keeps_its_meaning() {
        let name = "a\x1b[2J\n\\\u{9b}\u{202e}\u{e4}";
        let shown = "a\\u001b[2J\\u000a\\\\u009b\\u202e\u{e4}";
        assert_eq!(table(["NAME"], 0, &[[name.to_owned()]]), format!("NAME\n{shown}"));
        let json = escaped_lines(serde_json::to_string_pretty(&[name]).unwrap());
        assert!(!json.contains(['\u{9b}', '\u{202e}']), "{json}");
        assert_eq!(serde_json::from_str::<[String; 1]>(&json).unwrap(), [name]);
    }

    #[test]
    fn dates_are_in_the_calendar() {
        assert_eq!(date(0), "1970-01-01 00:00");
        assert_eq!(date(1_709_251_199_999), "2024-02-29 23:59");
        assert_eq!(date(u64::MAX), "after the year 9999");

        let exact = |ms| exact_date(SystemTime::UNIX_EPOCH + Duration::from_millis(ms));
        assert_eq!(exact(253_402_300_799_999), "9999-12-31T23:59:59.999Z");
        assert_eq!(exact(253_402_300_800_000), "after the year 9999");
    }
}
