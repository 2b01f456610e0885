//! Parsing and formatting of timestamps and durations for flags, tables and JSON.

mod time_argument;
mod time_parser;

use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, Zoned};
use proto_types::LogTime;

pub use time_argument::{
    BEFORE_DELETION, TimeArgument, TimeArgumentUsage, parse_labeled_time, parse_time,
};

/// Returns the current time in the time zone of `TZ` or of this machine.
pub fn local_now(tz: Option<&str>) -> Zoned {
    let now = Zoned::now();
    tz.and_then(zone_with_default_dst_rules).map_or(now.clone(), |zone| now.with_time_zone(zone))
}

/// Parses a legacy `TZ` value such as `CET-1CEST`, which names a daylight saving time but has no
/// transition rules. Applies the C library's default rules, as `date` does.
fn zone_with_default_dst_rules(tz: &str) -> Option<TimeZone> {
    if TimeZone::get(tz).is_ok() {
        return None;
    }
    TimeZone::posix(&format!("{tz},M3.2.0,M11.1.0")).ok()
}

/// Parses a duration (`90s`, `2h`, `7d`) and returns milliseconds.
pub fn parse_duration_ms(text: &str) -> Result<u64, String> {
    let wrong =
        || format!("invalid duration {text:?}: expected at least 1s, such as 90m, 1h30m or 7d");
    let span: Span = text.trim().parse().map_err(|_| wrong())?;
    let total = span.total((jiff::Unit::Millisecond, jiff::SpanRelativeTo::days_are_24_hours()));
    // Require at least one second, and stay well within the range in which `f64` is exact.
    match total {
        Ok(total) if (1000.0..1e14).contains(&total) => {
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
            let millis = total as u64;
            Ok(millis)
        }
        Ok(_) | Err(_) => Err(wrong()),
    }
}

/// Parses a duration (`90s`, `1h30m`) or a plain number of seconds, and returns seconds. Zero is
/// allowed.
pub fn seconds(text: &str) -> Result<u64, String> {
    let is_zero = text.parse::<Span>().is_ok_and(|span| span.is_zero());
    let plain = text.parse().ok().or(is_zero.then_some(0));
    plain.map_or_else(|| parse_duration_ms(text).map(|millis| millis.div_ceil(1000)), Ok)
}

/// Formats a timestamp in local time, for tables.
pub fn local(time: LogTime, zone: &TimeZone) -> String {
    match timestamp(time) {
        Some(moment) => moment.to_zoned(zone.clone()).strftime("%Y-%m-%d %H:%M:%S").to_string(),
        None => "-".to_owned(),
    }
}

/// Converts an RFC 3339 timestamp to the local time format used in tables.
pub fn rfc3339_to_local(time: &str, zone: &TimeZone) -> String {
    let millis = time.parse::<jiff::Timestamp>().ok().map(|time| time.as_millisecond());
    match millis.and_then(|millis| u64::try_from(millis).ok()) {
        Some(millis) => local(LogTime::from_millis(millis), zone),
        None => time.to_owned(),
    }
}

/// Formats a timestamp for JSON: RFC 3339 in UTC with milliseconds.
pub fn rfc3339(time: LogTime) -> String {
    match timestamp(time) {
        Some(moment) => {
            moment.to_zoned(TimeZone::UTC).strftime("%Y-%m-%dT%H:%M:%S.%3fZ").to_string()
        }
        None => "1970-01-01T00:00:00.000Z".to_owned(),
    }
}

fn timestamp(time: LogTime) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(time.as_millis()).ok()?).ok()
}

/// Formats the time elapsed between `then` and `now` in the largest suitable unit.
pub fn age(then: LogTime, now: LogTime) -> String {
    let seconds = now.millis_since(then) / 1000;
    match seconds {
        0..=119 => format!("{seconds}s"),
        120..=7_199 => format!("{}min", seconds / 60),
        7_200..=172_799 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Formats a duration to the second, in a form that [`parse_duration_ms`] accepts: `30min`, `1d12h`.
pub fn duration(millis: u64) -> String {
    let (mut text, mut left) = (String::new(), millis / 1000);
    for (unit, seconds) in [("d", 86_400), ("h", 3600), ("min", 60), ("s", 1)] {
        if left >= seconds {
            text.push_str(&format!("{}{unit}", left / seconds));
            left %= seconds;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// Formats Unix milliseconds in RFC 3339 format.
pub fn format_millis(millis: u64) -> String {
    rfc3339(LogTime::from_millis(millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_table() {
        for (text, expected) in [
            ("90s", Some(90_000)),
            ("1h", Some(3_600_000)),
            ("7d", Some(604_800_000)),
            (" 1w ", Some(604_800_000)),
            ("2h30m", Some(9_000_000)),
            ("90m", Some(5_400_000)),
            ("720h0m0s", Some(2_592_000_000)),
            ("0s", None),
            ("-1h", None),
            ("1 month", None),
            ("60", None),
            ("", None),
        ] {
            assert_eq!(parse_duration_ms(text).ok(), expected, "{text:?}");
        }
    }

    #[test]
    fn seconds_accept_numbers_and_durations() {
        for (text, expected) in [("300", 300), ("0", 0), ("0s", 0), ("1h30m", 5400)] {
            assert_eq!(seconds(text), Ok(expected), "{text}");
        }
        assert!(seconds("-1").is_err() && seconds("soon").is_err());
    }

    #[test]
    fn a_zone_without_dst_rules_uses_libc_defaults() {
        for (tz, july) in [
            ("CET-1CEST", Some("2026-07-01 14:00:00")),
            ("MEZ-1MESZ", Some("2026-07-01 14:00:00")),
            ("Europe/Berlin", None),
            ("CET-1CEST,M3.5.0,M10.5.0/3", None),
            ("CET-1", None),
            ("Europe/Berln", None),
            ("", None),
        ] {
            let noon = LogTime::from_millis(1_782_907_200_000);
            let found = zone_with_default_dst_rules(tz).map(|zone| local(noon, &zone));
            assert_eq!(found.as_deref(), july, "{tz}");
        }
    }

    #[test]
    fn moments_are_formatted_in_local_time_and_utc() {
        let time = LogTime::from_millis(1_795_269_930_125);
        assert_eq!(local(time, &TimeZone::fixed(jiff::tz::offset(1))), "2026-11-21 15:05:30");
        assert_eq!(rfc3339(time), "2026-11-21T14:05:30.125Z");
        for (seconds, text) in
            [(0, "0s"), (119, "119s"), (120, "2min"), (7_200, "2h"), (200_000, "2d")]
        {
            assert_eq!(age(LogTime::ZERO, LogTime::from_millis(seconds * 1000)), text);
        }
    }

    #[test]
    fn durations_print_as_they_are_parsed() {
        for text in ["45s", "30min", "1h30min", "1d12h", "3d"] {
            assert_eq!(duration(parse_duration_ms(text).unwrap()), text);
        }
        assert_eq!(duration(0), "0s");
    }
}
