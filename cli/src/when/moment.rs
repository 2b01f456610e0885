//! The moment that an option means: what was written, in the person's zone, and only where the
//! option can use it. The present is handed in.

use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Span, Timestamp, ToSpan, Zoned};
use proto_types::LogTime;

use super::words::{self, Clock, Day, Written};

/// What is accepted, for messages.
const EXPECTED: &str = "use a time such as 2026-12-24 14:05 (optionally with a UTC offset), \
                        24.12.2026, 14:05, yesterday 14:05 or 2h ago";
/// The fleet's clocks may be ahead of this machine's, and a table shows their time.
const AHEAD_MILLIS_MAX: i64 = 60_000;

/// What an option does with a moment, and so what a whole day or second means there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sense<'a> {
    /// The state of then: a day means its end. Only what was can be found.
    AsOf,
    /// All from then on: a day means its beginning.
    Since,
    /// All up to then, from where that began: a day means its end.
    Until(Option<&'a Moment>),
    /// Something ends then: a day is still in it. Only what comes can be waited for.
    Deadline,
}

/// A moment as it was understood.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Moment {
    /// By the clocks of everybody.
    pub time: LogTime,
    /// For people, with its offset.
    pub said: String,
    /// Whether it was written with a time of day.
    has_clock: bool,
}

/// Reads a moment for an option.
///
/// # Errors
/// A sentence that says what is wrong with it, and how to write it.
pub fn read(text: &str, sense: Sense<'_>, now: &Zoned) -> Result<Moment, String> {
    let wrong = |what: String| format!("invalid time {text:?}: {what}; {EXPECTED}");
    let trimmed = text.trim();
    let (first, last, has_clock) = match relative(trimmed, sense, now).map_err(wrong)? {
        Some(time) => (time, time, false),
        None => {
            let written = words::read(trimmed, now).map_err(wrong)?;
            let (first, last) = absolute(&written, sense, now)
                .map_err(|what| format!("invalid time {text:?}: {what}"))?;
            (first, last, written.clock.is_some())
        }
    };
    let time = match sense {
        Sense::Since => first,
        Sense::AsOf | Sense::Until(_) | Sense::Deadline => last,
    };
    let said = said(time, now);
    let present = now.timestamp().as_millisecond();
    let refused = match sense {
        Sense::AsOf | Sense::Since => {
            (first.as_millisecond() > present + AHEAD_MILLIS_MAX).then_some("the future")
        }
        Sense::Deadline => (time.as_millisecond() <= present).then_some("the past"),
        Sense::Until(_) => None,
    };
    if let Some(place) = refused {
        let here = now.strftime("%Y-%m-%d %H:%M:%S %:z");
        return Err(format!(
            "invalid time {text:?}: {said} is in {place}; the current time is {here}"
        ));
    }
    let millis = u64::try_from(time.as_millisecond());
    let time = millis.map_err(|_| format!("invalid time {text:?}: it is before 1970"))?;
    Ok(Moment { time: LogTime::from_millis(time), said, has_clock })
}

/// The present, an age, a time to come, or a count since 1970.
fn relative(text: &str, sense: Sense<'_>, now: &Zoned) -> Result<Option<Timestamp>, String> {
    let lower = lower(text);
    if lower == "now" {
        return Ok(Some(now.timestamp()));
    }
    if let Some(time) = count(&lower) {
        return Ok(Some(time));
    }
    // Without a unit it is a time of day, which a length of time may look like, too.
    let span = |text: &str| {
        let span = text.trim().parse::<Span>().ok().filter(|span| !span.is_negative());
        span.filter(|_| text.contains(|c: char| c.is_ascii_alphabetic()))
    };
    let no_length = || "the duration is not valid".to_owned();
    let far = |_| "it is out of range".to_owned();
    if let Some(age) = lower.strip_suffix("ago") {
        let before = now.checked_sub(span(age).ok_or_else(no_length)?).map_err(far)?;
        return Ok(Some(before.timestamp()));
    }
    let to_come = lower.strip_prefix("in ").or_else(|| lower.strip_suffix("from now"));
    match (to_come, span(&lower)) {
        (Some(length), _) => {
            let after = now.checked_add(span(length).ok_or_else(no_length)?).map_err(far)?;
            Ok(Some(after.timestamp()))
        }
        (None, Some(length)) if sense == Sense::Deadline => {
            Ok(Some(now.checked_add(length).map_err(far)?.timestamp()))
        }
        // As in `kubectl logs --since 1h`.
        (None, Some(length)) => Ok(Some(now.checked_sub(length).map_err(far)?.timestamp())),
        (None, None) => Ok(None),
    }
}

/// In lower-case letters, as units are read. Of them only `M` and `m` are two, months and minutes, as for
/// systemd; `PT6M` says by itself which it is.
fn lower(text: &str) -> String {
    let mut lower = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        let before = text[..at].trim_end();
        let word = before.rsplit(' ').next().unwrap_or_default();
        let is_unit = word.ends_with(|c: char| c.is_ascii_digit())
            && !text[at + c.len_utf8()..].starts_with(char::is_alphabetic);
        match c {
            'M' if is_unit && !word.starts_with(['P', 'p']) => lower.push_str("mo"),
            _ => lower.extend(c.to_lowercase()),
        }
    }
    lower
}

/// `@1795269930`, or seconds or milliseconds as programs print them.
fn count(text: &str) -> Option<Timestamp> {
    let digits = text.strip_prefix('@').unwrap_or(text);
    let number: i64 = digits.parse().ok().filter(|_| !digits.starts_with(['+', '-']))?;
    match digits.len() {
        13 => Timestamp::from_millisecond(number).ok(),
        10 => Timestamp::from_second(number).ok(),
        _ if text.starts_with('@') => Timestamp::from_second(number).ok(),
        _ => None,
    }
}

/// The first and the last millisecond of what was written.
fn absolute(
    written: &Written,
    sense: Sense<'_>,
    now: &Zoned,
) -> Result<(Timestamp, Timestamp), String> {
    let zone = written.zone.as_ref().unwrap_or_else(|| now.time_zone());
    let today = now.with_time_zone(zone.clone()).date();
    let is_to_come = sense == Sense::Deadline;
    // On that day, roughly: which day is meant does not hang on an hour that was skipped.
    let is_by = |date: Date, clock: Clock, limit: Timestamp| {
        let time = zone.to_timestamp(date.to_datetime(clock.time));
        time.is_ok_and(|time| time <= limit)
    };
    let is_reached = |date: Date, clock: Clock| is_by(date, clock, now.timestamp());
    let days = |date: Date, days: i32| {
        date.checked_add(days.days()).map_err(|_| "it is out of range".to_owned())
    };
    let date = match (written.day, written.clock) {
        (None, None) => return Err(format!("it has no date and no time of day; {EXPECTED}")),
        (Some(Day::Date(date)), _) => date,
        (Some(Day::FromToday(number)), _) => days(today, number)?,
        // The end of what began at a time of day is the next one from there on; else it is today's.
        (None, Some(clock)) if let Sense::Until(since) = sense => {
            let since = since.filter(|since| since.has_clock);
            match since.and_then(|since| super::timestamp(since.time)) {
                Some(since) => {
                    let date = since.to_zoned(zone.clone()).date();
                    days(date, i32::from(is_by(date, clock, since)))?
                }
                None => today,
            }
        }
        // The last time that the clock showed it, or the next.
        (None, Some(clock)) => match (is_to_come, is_reached(today, clock)) {
            (false, false) => days(today, -1)?,
            (true, true) => days(today, 1)?,
            _ => today,
        },
        (Some(Day::Weekday(weekday)), clock) => {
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
    // Tables print whole seconds: what one shows as 14:05:30 is found by 14:05:30.
    let last = if clock.is_exact { time } else { time + 999.milliseconds() };
    Ok((time, last))
}

/// A local time, where it was there once.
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

/// The moment in the person's zone, and how far away it is.
fn said(time: Timestamp, now: &Zoned) -> String {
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
#[path = "moment_tests.rs"]
mod tests;
