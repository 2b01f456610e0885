//! Resolves the value of a time flag to a timestamp.
//!
//! The value is interpreted in the user's time zone and checked against the range that the flag
//! accepts. The caller supplies the current time.

use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Span, Timestamp, ToSpan, Zoned};
use proto_types::LogTime;

use super::time_parser::{self, DaySpec, TimeComponents, TimeOfDaySpec};

/// The word that a restore accepts instead of a time. See [`crate::restore::before_deletion()`].
pub const BEFORE_DELETION: &str = "before-deletion";
/// The accepted formats, for error messages.
const EXPECTED: &str = "use a time such as 2026-12-24 14:05 (optionally with a UTC offset), \
                        14:05, yesterday 14:05 or 2h ago";
/// How far in the future a time may be. Tables show the coordinators' time, which may be ahead of
/// the local clock.
const CLOCK_SKEW_MAX_MS: i64 = 60_000;

/// How a flag uses a time. This determines which end of a whole day or second is selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeArgumentUsage<'a> {
    /// The state at that time. A date means the end of that day. Future times are rejected.
    AsOf,
    /// The start of a range. A date means the start of that day.
    Since,
    /// The end of a range, with the range's start if there is one. A date means the end of that
    /// day.
    Until(Option<&'a TimeArgument>),
    /// An expiry time. A date includes the whole day. Past times are rejected.
    Deadline,
}

/// A parsed time argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeArgument {
    /// The absolute timestamp.
    pub time: LogTime,
    /// The display form, including the UTC offset.
    pub description: String,
    /// Whether the input included a time of day.
    has_clock: bool,
}

fn before_deletion_error(hint: &str) -> String {
    format!(
        "only `strongroom open` and `strongroom restore` accept {BEFORE_DELETION}{hint}. Here, {EXPECTED}"
    )
}

/// Like [`parse_time`], with an error that starts with the `label` of the flag or form field.
pub fn parse_labeled_time(
    label: &str,
    text: &str,
    time_usage: TimeArgumentUsage<'_>,
    now: &Zoned,
) -> crate::Result<TimeArgument> {
    parse_time(text, time_usage, now).map_err(|cause| {
        let message = match text.trim() == BEFORE_DELETION {
            true => before_deletion_error(", and `restore --dry-run` prints the backup ID"),
            false => cause.clone(),
        };
        crate::Error::usage(message).with_detail(proto::detail::CAUSE, &cause).during(label)
    })
}

/// Parses the value of a time flag.
pub fn parse_time(
    text: &str,
    time_usage: TimeArgumentUsage<'_>,
    now: &Zoned,
) -> Result<TimeArgument, String> {
    let wrong = |what: String| format!("invalid time {text:?}: {what}; {EXPECTED}");
    let trimmed = text.trim();
    if trimmed == BEFORE_DELETION {
        return Err(before_deletion_error(""));
    }
    let (first, last, has_clock) = match relative(trimmed, time_usage, now).map_err(wrong)? {
        Some(time) => (time, time, false),
        None => {
            let written = time_parser::read(trimmed).map_err(wrong)?;
            let (first, last) = absolute(&written, time_usage, now)
                .map_err(|what| format!("invalid time {text:?}: {what}"))?;
            (first, last, written.clock.is_some())
        }
    };
    let time = match time_usage {
        TimeArgumentUsage::Since => first,
        TimeArgumentUsage::AsOf | TimeArgumentUsage::Until(_) | TimeArgumentUsage::Deadline => last,
    };
    let description = describe_time(time, now);
    let present = now.timestamp().as_millisecond();
    let refused = match time_usage {
        TimeArgumentUsage::AsOf | TimeArgumentUsage::Since => {
            (first.as_millisecond() > present + CLOCK_SKEW_MAX_MS).then_some("the future")
        }
        TimeArgumentUsage::Deadline => (time.as_millisecond() <= present).then_some("the past"),
        TimeArgumentUsage::Until(_) => None,
    };
    if let Some(place) = refused {
        let here = now.strftime("%Y-%m-%d %H:%M:%S %:z");
        return Err(format!(
            "invalid time {text:?}: {description} is in {place}; the current time is {here}"
        ));
    }
    let millis = u64::try_from(time.as_millisecond());
    let time = millis.map_err(|_| format!("invalid time {text:?}: it is before 1970"))?;
    Ok(TimeArgument { time: LogTime::from_millis(time), description, has_clock })
}

/// Parses `now`, a duration before or after it, or a Unix timestamp.
fn relative(
    text: &str,
    time_usage: TimeArgumentUsage<'_>,
    now: &Zoned,
) -> Result<Option<Timestamp>, String> {
    if text == "now" {
        return Ok(Some(now.timestamp()));
    }
    if let Some(time) = parse_unix_timestamp(text) {
        return Ok(Some(time));
    }
    // Require a unit, because a time of day can also parse as a duration.
    if !text.starts_with(|c: char| c.is_ascii_digit()) || text.contains(':') {
        return Ok(None);
    }
    // As in systemd, `M` means months and `m` means minutes.
    let Ok(span) = text.replace('M', "mo").parse::<Span>() else { return Ok(None) };
    // Without `ago`, a deadline is in the future. Other times are as in `kubectl logs --since 1h`.
    let span = if time_usage == TimeArgumentUsage::Deadline { span } else { -span.abs() };
    let time = now.checked_add(span).map_err(|_| "it is out of range")?;
    Ok(Some(time.timestamp()))
}

/// Parses `@1795269930`, or a plain Unix timestamp in seconds or milliseconds.
fn parse_unix_timestamp(text: &str) -> Option<Timestamp> {
    let digits = text.strip_prefix('@').unwrap_or(text);
    let number: i64 = digits.parse().ok().filter(|_| !digits.starts_with(['+', '-']))?;
    match digits.len() {
        13 => Timestamp::from_millisecond(number).ok(),
        10 => Timestamp::from_second(number).ok(),
        _ if text.starts_with('@') => Timestamp::from_second(number).ok(),
        _ => None,
    }
}

/// Returns the first and last millisecond of the period that the input denotes.
fn absolute(
    written: &TimeComponents,
    time_usage: TimeArgumentUsage<'_>,
    now: &Zoned,
) -> Result<(Timestamp, Timestamp), String> {
    let zone = written.zone.as_ref().unwrap_or_else(|| now.time_zone());
    let today = now.with_time_zone(zone.clone()).date();
    let is_to_come = time_usage == TimeArgumentUsage::Deadline;
    // An approximate comparison is enough: the choice of day does not depend on an hour that DST
    // skipped.
    let is_by = |date: Date, clock: TimeOfDaySpec, limit: Timestamp| {
        let time = zone.to_timestamp(date.to_datetime(clock.time));
        time.is_ok_and(|time| time <= limit)
    };
    let is_reached = |date: Date, clock: TimeOfDaySpec| is_by(date, clock, now.timestamp());
    let days = |date: Date, days: i32| {
        date.checked_add(days.days()).map_err(|_| "it is out of range".to_owned())
    };
    let date = match (written.day, written.clock) {
        (None, None) => return Err(format!("it has no date and no time of day; {EXPECTED}")),
        (Some(DaySpec::Date(date)), _) => date,
        (Some(DaySpec::FromToday(number)), _) => days(today, number)?,
        // If the range starts at a time of day, it ends at the next occurrence of this time.
        // Otherwise it ends today.
        (None, Some(clock)) if let TimeArgumentUsage::Until(since) = time_usage => {
            let since = since.filter(|since| since.has_clock);
            match since.and_then(|since| super::timestamp(since.time)) {
                Some(since) => {
                    let date = since.to_zoned(zone.clone()).date();
                    days(date, i32::from(is_by(date, clock, since)))?
                }
                None => today,
            }
        }
        // Use the most recent occurrence of this time, or the next one for a deadline.
        (None, Some(clock)) => match (is_to_come, is_reached(today, clock)) {
            (false, false) => days(today, -1)?,
            (true, true) => days(today, 1)?,
            _ => today,
        },
        (Some(DaySpec::Weekday(weekday)), clock) => {
            let reached = |date| clock.is_none_or(|clock| is_reached(date, clock));
            if is_to_come {
                let next = days(today, i32::from(today.weekday().until(weekday)))?;
                let is_over = clock.is_some() && reached(next);
                if is_over { days(next, 7)? } else { next }
            } else {
                let last = days(today, -i32::from(today.weekday().since(weekday)))?;
                if reached(last) { last } else { days(last, -7)? }
            }
        }
    };
    let Some(clock) = written.clock else {
        let start = |date: Date| {
            let start = date.to_zoned(zone.clone()).and_then(|midnight| midnight.start_of_day());
            start.map(|start| start.timestamp()).map_err(|_| "it is out of range".to_owned())
        };
        return Ok((start(date)?, start(days(date, 1)?)? - 1.millisecond()));
    };
    let time = in_zone(date.to_datetime(clock.time), zone)?;
    // Tables print whole seconds, so the input 14:05:30 must match anything displayed as 14:05:30.
    let last = if clock.is_exact { time } else { time + 999.milliseconds() };
    Ok((time, last))
}

/// Converts a local time to a timestamp. Fails if a clock change skipped or repeated that time.
fn in_zone(time: DateTime, zone: &TimeZone) -> Result<Timestamp, String> {
    let at = |offset: Offset| time.strftime("%Y-%m-%d %H:%M:%S").to_string() + &offset.to_string();
    let found = zone.to_ambiguous_timestamp(time);
    match found.offset() {
        AmbiguousOffset::Unambiguous { .. } => {}
        AmbiguousOffset::Gap { before, after } => {
            return Err(format!(
                "this local time does not exist, because the clocks moved forward from {before} to \
                 {after}; use an earlier or later time"
            ));
        }
        AmbiguousOffset::Fold { before, after } => {
            return Err(format!(
                "this local time occurs twice, because the clocks moved back; use {} for the first \
                 occurrence or {} for the second",
                at(before),
                at(after)
            ));
        }
    }
    found.unambiguous().map_err(|_| "it is out of range".to_owned())
}

/// Formats a timestamp in the user's time zone, with its distance from the current time.
fn describe_time(time: Timestamp, now: &Zoned) -> String {
    let local = time.to_zoned(now.time_zone().clone());
    let millis = |time: Timestamp| {
        LogTime::from_millis(u64::try_from(time.as_millisecond()).unwrap_or_default())
    };
    let (then, present) = (millis(time), millis(now.timestamp()));
    let distance = match time > now.timestamp() {
        true => format!("in {}", super::age(present, then)),
        false => format!("{} ago", super::age(then, present)),
    };
    format!("{} ({distance})", local.strftime("%Y-%m-%d %H:%M:%S %:z"))
}

#[cfg(test)]
#[path = "time_argument_tests.rs"]
mod tests;
