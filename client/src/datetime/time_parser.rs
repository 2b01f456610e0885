//! Parses `[DAY] [TIME] [ZONE]`, such as `yesterday 14:05` or `2026-12-24T14:05:30+01:00`.
//!
//! Parsing is pure and does not depend on the flag that uses the result. Dates must be in ISO 8601
//! order, and zones must be offsets or full names, because other forms are ambiguous.

use jiff::civil::{Date, Time, Weekday};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::TimeZone;

/// A day as it was specified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DaySpec {
    Date(Date),
    /// An offset in days from today.
    FromToday(i32),
    /// The nearest such weekday in the direction that the flag allows.
    Weekday(Weekday),
}

/// A time of day as it was specified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TimeOfDaySpec {
    pub(super) time: Time,
    /// Whether the time has fractional seconds. Otherwise it denotes the whole second.
    pub(super) is_exact: bool,
}

/// The parsed components of a time argument.
#[derive(Debug)]
pub(super) struct TimeComponents {
    pub(super) day: Option<DaySpec>,
    pub(super) clock: Option<TimeOfDaySpec>,
    pub(super) zone: Option<TimeZone>,
}

/// Parses `text`. An error contains only the cause, to be appended to `invalid time "...": `.
pub(super) fn read(text: &str) -> Result<TimeComponents, String> {
    let is_numeric = text.starts_with(|c: char| c.is_ascii_digit());
    let ends_day = |c| c == ' ' || is_numeric && matches!(c, 'T' | 't');
    let (word, rest) = text.split_once(ends_day).unwrap_or((text, ""));
    let day = day(word);
    let rest = if day.is_some() { rest.trim_start() } else { text };
    let after_clock = rest.trim_start_matches(|c: char| c.is_ascii_digit() || ":.".contains(c));
    if day.is_none() && after_clock.starts_with('-') && rest.contains(':') {
        return Err("it is ambiguous, and could be a range".to_owned());
    }
    let clock_text = &rest[..rest.len() - after_clock.len()];
    Ok(TimeComponents {
        day,
        clock: optional(clock_text, clock)?,
        zone: optional(after_clock.trim_start(), zone)?,
    })
}

fn optional<T>(text: &str, parse: fn(&str) -> Option<T>) -> Result<Option<T>, String> {
    let unknown = || "it does not exist, or its format is unknown or ambiguous".to_owned();
    (!text.is_empty()).then(|| parse(text).ok_or_else(unknown)).transpose()
}

fn strptime(formats: &[&str], text: &str) -> Option<BrokenDownTime> {
    formats.iter().find_map(|format| BrokenDownTime::parse(format, text).ok())
}

fn day(word: &str) -> Option<DaySpec> {
    match word.to_ascii_lowercase().as_str() {
        "yesterday" => Some(DaySpec::FromToday(-1)),
        "today" => Some(DaySpec::FromToday(0)),
        "tomorrow" => Some(DaySpec::FromToday(1)),
        _ => match strptime(&["%A", "%a"], word) {
            Some(parsed) => parsed.weekday().map(DaySpec::Weekday),
            None => word.parse().ok().map(DaySpec::Date),
        },
    }
}

fn clock(text: &str) -> Option<TimeOfDaySpec> {
    let time = strptime(&["%H:%M", "%H:%M:%S%.f"], text)?.to_time().ok()?;
    Some(TimeOfDaySpec { time, is_exact: text.contains('.') })
}

fn zone(text: &str) -> Option<TimeZone> {
    if ["Z", "UTC"].iter().any(|name| name.eq_ignore_ascii_case(text)) {
        return Some(TimeZone::UTC);
    }
    if text.contains('/') {
        return TimeZone::get(text).ok();
    }
    // The end of a range, as in `09:00-17:00`, has the syntax of an offset.
    let offset = strptime(&["%:::z", "%z"], text)?.offset()?;
    let minutes = offset.seconds() / 60;
    // West of Greenwich, only Newfoundland and the Marquesas use half-hour offsets.
    let exists = match minutes {
        ..0 => minutes >= -12 * 60 && (minutes % 60 == 0 || [-570, -210, -150].contains(&minutes)),
        _ => minutes <= 14 * 60,
    };
    exists.then(|| offset.to_time_zone())
}
