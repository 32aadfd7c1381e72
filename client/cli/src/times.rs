//! The times that options take: their forms, and how a command reports what it has understood.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use inkfast::config::parse_duration;
use time::OffsetDateTime;
use time::format_description;
use time::parsing::Parsed;

use crate::error::CommandError;
use crate::output::{exact_date, note};

const FORMS: &str = "use an age such as 2h or 7d, a date such as 2026-12-30, or a date and time such as \
                     '2026-12-30 21:55' (UTC) or '2026-12-30 22:55 +01:00'";
const LOCAL_TIME_ADVICE: &str =
    "times are in UTC, so add the offset to a local time, as in '2026-12-30 22:55 +01:00'";
/// A date, with an optional time of day, which may have an offset.
const ISO_FORMAT: &str = "[year]-[month]-[day][optional [\
    [first [T] [ ]][hour]:[minute][optional [:[second][optional [.[subsecond]]]]]\
    [optional [[optional [ ]][first [Z] [UTC] [[offset_hour sign:mandatory][optional [[optional [:]][offset_minute]]]]]]]\
    ]]";
/// The time that `git log` prints.
const GIT_FORMAT: &str = "[weekday repr:short] [month repr:short] [day padding:none] [hour]:[minute]:[second] [year] \
                          [offset_hour sign:mandatory][offset_minute]";
const DIGITS_FORMAT: &str =
    "[year][month][day][optional [[hour][optional [[minute][optional [[second]]]]]]]";
/// The number of words in the longest form, which is that of `git log`.
const WORDS_MAX: usize = 6;

/// Parses an age, or a date with an optional time and offset. A bare number is refused, because it may be a position.
pub(crate) fn parse_time(text: &str) -> Result<SystemTime, String> {
    let text = text.trim();
    let age = text.strip_suffix(" ago").unwrap_or(text);
    if age != "0"
        && let Ok(age) = parse_duration(age)
    {
        return Ok(time_before(age));
    }

    let parsed = parse_in(ISO_FORMAT, text).or_else(|| parse_in(GIT_FORMAT, text)).ok_or(FORMS)?;
    match OffsetDateTime::try_from(parsed) {
        Ok(time) => Ok(time.into()),
        Err(_) => Err(format!("use another date: there is no such day as {text}")),
    }
}

/// Parses the whole text in a format of the crate `time`. The time of day defaults to midnight, and the offset to UTC.
fn parse_in(format: &str, text: &str) -> Option<Parsed> {
    let format = format_description::parse_owned::<2>(format).expect("the format is valid");
    let mut parsed = Parsed::new().with_hour_24(0)?.with_offset_hour(0)?;
    let rest = parsed.parse_item(text.as_bytes(), &format).ok()?;
    rest.is_empty().then_some(parsed)
}

/// Returns the time that a number may stand for: a date such as 20270101, with or without a time of day, or a Unix time
/// from ten years ago to a year ahead, in any unit from seconds to nanoseconds.
pub(crate) fn time_in_digits(number: u64, now: SystemTime) -> Option<SystemTime> {
    let digits = number.to_string();
    if digits.starts_with("20")
        && let Some(parsed) = parse_in(DIGITS_FORMAT, &digits)
        && let Ok(date) = OffsetDateTime::try_from(parsed)
    {
        return Some(date.into());
    }

    let year = Duration::from_secs(365 * 86_400);
    let now = now.duration_since(UNIX_EPOCH).ok()?;
    let recent = now.saturating_sub(10 * year)..now + year;
    let units =
        [Duration::from_secs, Duration::from_millis, Duration::from_micros, Duration::from_nanos];
    let unix_time =
        units.into_iter().map(|unit| unit(number)).find(|time| recent.contains(time))?;
    Some(UNIX_EPOCH + unix_time)
}

/// Returns the time that is `age` ago.
fn time_before(age: Duration) -> SystemTime {
    SystemTime::now().checked_sub(age).unwrap_or(UNIX_EPOCH)
}

/// Prints how the time of an option was understood. Warns of one in the future, which is usually a local time.
pub(crate) fn note_time(option: &str, time: SystemTime) {
    let now = SystemTime::now();
    let meaning = describe(time, now);
    if time > now {
        note(format_args!(
            "warning: {option} means {meaning}, which is after all records: {LOCAL_TIME_ADVICE}"
        ));
    } else {
        note(format_args!("{option} means {meaning}"));
    }
}

/// Refuses a time in the future, for an option that would then delete or skip all records.
pub(crate) fn check_past(
    option: &str,
    time: SystemTime,
    now: SystemTime,
) -> Result<(), CommandError> {
    if time <= now {
        return Ok(());
    }
    let meaning = describe(time, now);
    Err(CommandError::Usage(format!(
        "{option} means {meaning}, so nothing was changed: {LOCAL_TIME_ADVICE}"
    )))
}

/// Formats a time with its distance from now, which reveals a wrong offset or year.
fn describe(time: SystemTime, now: SystemTime) -> String {
    if time <= UNIX_EPOCH {
        return "a time before all records".to_owned();
    }
    let date = exact_date(time);
    match now.duration_since(time) {
        Ok(age) => format!("{date} ({} ago)", distance(age)),
        Err(ahead) => format!("{date} ({} in the future)", distance(ahead.duration())),
    }
}

/// Formats a duration in its two largest units.
fn distance(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let minutes = seconds / 60;
    let hours = minutes / 60;
    let days = hours / 24;
    if days > 0 {
        format!("{days}d {}h", hours % 24)
    } else if hours > 0 {
        format!("{hours}h {}m", minutes % 60)
    } else if minutes > 0 {
        format!("{minutes}m {}s", seconds % 60)
    } else {
        format!("{seconds}s")
    }
}

/// Returns advice if consecutive arguments are the words of one time, such as `2h` and `ago`.
pub(crate) fn advice_on_split_time(arguments: &[String]) -> Option<String> {
    for word_count in (2..=WORDS_MAX).rev() {
        for words in arguments.windows(word_count) {
            let text = words.join(" ");
            // The first word may be attached to its option, as in `--until=2h`.
            let time = match words[0].split_once('=') {
                Some((option, _)) => &text[option.len() + 1..],
                None => &text,
            };
            if parse_time(time).is_ok() {
                return Some(format!("a time with spaces needs quotes: {time:?}"));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn a_time_is_in_utc_unless_it_has_an_offset() {
        for text in [
            "1970-01-02",
            "1970-01-02 00:00",
            "1970-01-02 00:00:00 UTC",
            "1970-01-02T00:00Z",
            "1970-01-02T00:00:00.000Z",
            "1970-01-02T01:00+01:00",
            "1970-01-02 01:00 +01:00",
            "1970-01-02T01:00:00+01:00",
            "1970-01-02T05:30:00+0530",
            "1970-01-01 20:30:00 -0330",
            "1970-01-01 23:30 -00:30",
            "1970-01-01 16:00:00.000000-08",
            "Fri Jan 2 01:00:00 1970 +0100",
        ] {
            assert_eq!(parse_time(text), Ok(UNIX_EPOCH + DAY), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_or_invalid_time_is_refused() {
        for text in [
            "",
            "0",
            "86400",
            "5 ago",
            "21:55",
            "yesterday",
            "30.12.2026",
            "1970-13-01",
            "2026-12-301",
            "2026-12-30+08:00",
            "2026-12-30 21:55 CET",
            "2026-12-30 09:55 PM",
            "2026-12-30 21:55 +1",
            "2026-12-30 21:55 +100",
            "2026-12-30 21:55 \u{2212}01:00",
            "Wed Dec 30 21:55:00 2026 CST",
            "Wed Dec 30 21:55:00 CST 2026",
            "Wed 2026-12-30 21:55:00 CET",
        ] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_a_day_that_is_not_in_the_calendar_is_said_not_to_exist() {
        for text in ["2026-02-30", "2026-02-29 21:55"] {
            assert!(parse_time(text).unwrap_err().contains("no such day"), "{text}");
        }
        for text in ["2028-02-29 25:00", "30-12-2026", "2026-30-12", "1798761600"] {
            assert_eq!(parse_time(text).unwrap_err(), FORMS, "{text}");
        }
    }

    #[test]
    fn only_dates_and_recent_unix_times_read_as_times() {
        let time = parse_time("2027-01-01").unwrap();
        for number in [20_270_101, 202_701_010_000, 1_798_761_600, 1_798_761_600_000] {
            assert_eq!(time_in_digits(number, time + DAY), Some(time), "{number}");
        }
        for number in [0, 2027, 20_000_000, 99_999_999, 1_000_000_000, 2_000_000_000, u64::MAX] {
            assert_eq!(time_in_digits(number, time + DAY), None, "{number}");
        }
    }

    #[test]
    fn an_age_counts_back_from_now() {
        for text in ["1d", "24h ago", "23h 60m ago", "1 day ago"] {
            let earliest = time_before(DAY);
            let time = parse_time(text).unwrap();
            assert!(earliest <= time && time <= time_before(DAY), "{text}");
        }
    }

    #[test]
    fn a_time_is_described_with_its_distance_from_now() {
        let time = UNIX_EPOCH + DAY;
        let shift = Duration::from_secs(3900);
        assert_eq!(describe(time, time + shift), "1970-01-02T00:00:00.000Z (1h 5m ago)");
        assert_eq!(describe(time, time - DAY), "1970-01-02T00:00:00.000Z (1d 0h in the future)");
    }
}
