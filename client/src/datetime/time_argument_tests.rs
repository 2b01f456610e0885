//! Tests for parsing time arguments such as `--at`.

use super::*;

fn zoned_time(text: &str, zone: &str) -> Zoned {
    text.parse::<Timestamp>().unwrap().in_tz(zone).unwrap()
}

/// Returns a fixed time: a Thursday, 15:00:00.250 in Berlin.
fn now() -> Zoned {
    zoned_time("2026-12-24T14:00:00.250Z", "Europe/Berlin")
}

fn parse_to_rfc3339(
    text: &str,
    time_usage: TimeArgumentUsage<'_>,
    now: &Zoned,
) -> Result<String, String> {
    parse_time(text, time_usage, now).map(|moment| crate::datetime::rfc3339(moment.time))
}

#[test]
fn moments_parse_in_common_formats() {
    for (text, expected) in [
        ("2026-11-21T14:05:30Z", "2026-11-21T14:05:30.999Z"),
        ("2026-11-21t14:05:30z", "2026-11-21T14:05:30.999Z"),
        ("2026-11-21T14:05:30.125Z", "2026-11-21T14:05:30.125Z"),
        ("2026-11-21T14:05:30.000Z", "2026-11-21T14:05:30.000Z"),
        ("2026-11-21T14:05:30.125456789+00:00", "2026-11-21T14:05:30.125Z"),
        ("2026-11-21T14:05:30-03:30", "2026-11-21T17:35:30.999Z"),
        ("@1795269930", "2026-11-21T14:05:30.000Z"),
        ("1795269930", "2026-11-21T14:05:30.000Z"),
        ("1795269930125", "2026-11-21T14:05:30.125Z"),
        // The formats of strongroom's own tables and messages.
        ("2026-11-21 14:05:30", "2026-11-21T13:05:30.999Z"),
        ("2026-11-21 14:05:30 +01:00", "2026-11-21T13:05:30.999Z"),
        ("2026-11-21 14:05:30 UTC", "2026-11-21T14:05:30.999Z"),
        // A date with a time of day.
        ("2026-12-01 00:49", "2026-11-30T23:49:00.999Z"),
        ("2026-12-01T00:49", "2026-11-30T23:49:00.999Z"),
        ("2026-12-24 14:05 America/New_York", "failed"),
        ("2026-12-23 14:05 America/New_York", "2026-12-23T19:05:00.999Z"),
        ("2026-11-21 14:05 -05", "2026-11-21T19:05:00.999Z"),
        ("2026-11-21 14:05-0500", "2026-11-21T19:05:00.999Z"),
        ("2026-11-21 14:05+05:30", "2026-11-21T08:35:00.999Z"),
        // Times relative to today.
        ("14:05", "2026-12-24T13:05:00.999Z"),
        ("9:05:30", "2026-12-24T08:05:30.999Z"),
        ("23:30", "2026-12-23T22:30:00.999Z"),
        ("14:05 UTC", "2026-12-23T14:05:00.999Z"),
        ("14:05 -05:00", "2026-12-23T19:05:00.999Z"),
        ("Yesterday 14:00", "2026-12-23T13:00:00.999Z"),
        ("today 14:00", "2026-12-24T13:00:00.999Z"),
        ("monday 14:00", "2026-12-21T13:00:00.999Z"),
        ("Thursday 16:00", "2026-12-17T15:00:00.999Z"),
        ("now", "2026-12-24T14:00:00.250Z"),
        ("2h ago", "2026-12-24T12:00:00.250Z"),
        ("1h30m", "2026-12-24T12:30:00.250Z"),
        ("720h0m0s", "2026-11-24T14:00:00.250Z"),
        ("1 day, 2 hours ago", "2026-12-23T12:00:00.250Z"),
        ("3 months ago", "2026-09-24T13:00:00.250Z"),
        ("3M ago", "2026-09-24T13:00:00.250Z"),
        ("3m ago", "2026-12-24T13:57:00.250Z"),
        // A date resolves to the end of that day.
        ("2026-12-01", "2026-12-01T22:59:59.999Z"),
        ("2026-12-01 +05:00", "2026-12-01T18:59:59.999Z"),
        ("yesterday", "2026-12-23T22:59:59.999Z"),
        ("Sunday", "2026-12-20T22:59:59.999Z"),
    ] {
        let moment = parse_to_rfc3339(text, TimeArgumentUsage::AsOf, &now());
        assert_eq!(moment.as_deref().unwrap_or("failed"), expected, "{text}: {moment:?}");
    }
}

#[test]
fn what_is_invalid_or_ambiguous_fails_with_a_reason() {
    let unknown = [
        "soon",
        "12/24/2026",
        "3/4/2026 14:05",
        "03-04-2026",
        "24.12.2026",
        "24-12-26",
        "2026-12",
        "2026",
        "2026-11-31",
        "2026-13-01 10:00",
        "25:00",
        "14",
        "2:05 pm",
        "Mon 2026-12-24",
        "2026-12-01 2026-12-02",
        "2026-12-01 10:00 EST",
        "2026-12-01 10:00 CET",
        "2026-12-01 10:00 Mars/Base",
        "2026-12-01 10:00 +0100 UTC",
        "2026-12-01T10:00+05:00[Europe/Berlin]",
        "2026-12-23 09:00-17:00",
        "2026-12-23 09:00-10:30",
        "2026-12-23 09:00 +15",
        "10:00-11:00",
        "ago",
        "-2h ago",
        "+2h",
        "in 2h",
        "1H30M",
        "3 MIN ago",
        "gestern \u{e4}",
    ];
    for (text, expected) in unknown.map(|text| (text, "ambiguous")).into_iter().chain([
        ("", "no date"),
        ("UTC", "no date"),
        ("1969-12-31T00:00:00Z", "1970"),
        ("19000 years ago", "out of range"),
        // Future times are rejected.
        ("2026-12-24 16:00", "2026-12-24 16:00:00 +01:00 (in 60min) is in the future"),
        ("tomorrow", "future"),
    ]) {
        let refused = parse_to_rfc3339(text, TimeArgumentUsage::AsOf, &now()).expect_err(text);
        assert!(refused.contains(&format!("{text:?}")), "{refused}");
        assert!(refused.contains(expected), "{text}: {refused}");
    }
}

#[test]
fn a_partial_time_resolves_according_to_the_flag() {
    use TimeArgumentUsage::{AsOf, Deadline, Since, Until};
    for (text, time_usage, expected) in [
        ("2026-12-01", Since, Ok("2026-11-30T23:00:00.000Z")),
        ("2026-12-01", Until(None), Ok("2026-12-01T22:59:59.999Z")),
        ("2026-12-01", AsOf, Ok("2026-12-01T22:59:59.999Z")),
        ("2027-06-30", Deadline, Ok("2027-06-30T21:59:59.999Z")),
        ("2026-12-01 14:05:30", Since, Ok("2026-12-01T13:05:30.000Z")),
        ("2026-12-01 14:05:30", Until(None), Ok("2026-12-01T13:05:30.999Z")),
        // A deadline uses the next occurrence of a time or weekday.
        ("16:00", Deadline, Ok("2026-12-24T15:00:00.999Z")),
        ("14:00", Deadline, Ok("2026-12-25T13:00:00.999Z")),
        ("monday", Deadline, Ok("2026-12-28T22:59:59.999Z")),
        ("thursday 14:00", Deadline, Ok("2026-12-31T13:00:00.999Z")),
        ("tomorrow 14:00", Deadline, Ok("2026-12-25T13:00:00.999Z")),
        ("90d", Deadline, Ok("2027-03-24T14:00:00.250Z")),
        ("1 year", Deadline, Ok("2027-12-24T14:00:00.250Z")),
        ("6 months", Deadline, Ok("2027-06-24T13:00:00.250Z")),
        ("6M", Deadline, Ok("2027-06-24T13:00:00.250Z")),
        ("today", Deadline, Ok("2026-12-24T22:59:59.999Z")),
        ("tomorrow", Until(None), Ok("2026-12-25T22:59:59.999Z")),
        ("yesterday", Deadline, Err("past")),
        ("2h ago", Deadline, Err("past")),
        ("0s", Deadline, Err("past")),
        ("2026-12-24 14:05", Deadline, Err("past")),
        ("tomorrow", Since, Err("future")),
    ] {
        let moment = parse_to_rfc3339(text, time_usage, &now());
        match expected {
            Ok(expected) => assert_eq!(moment.as_deref(), Ok(expected), "{text} {time_usage:?}"),
            Err(place) => assert!(moment.clone().unwrap_err().contains(place), "{moment:?}"),
        }
    }
    // The end of a range is resolved relative to its start, and may be in the future.
    for (since, until, expected) in [
        (None, "18:00", "2026-12-24T17:00:00.999Z"),
        (None, "14:00", "2026-12-24T13:00:00.999Z"),
        (Some("00:00"), "23:59", "2026-12-24T22:59:00.999Z"),
        (Some("2h ago"), "18:00", "2026-12-24T17:00:00.999Z"),
        (Some("2026-12-20"), "18:00", "2026-12-24T17:00:00.999Z"),
        (Some("16:00"), "18:00", "2026-12-23T17:00:00.999Z"),
        (Some("23:00"), "02:00", "2026-12-24T01:00:00.999Z"),
        (Some("yesterday 09:00"), "14:00", "2026-12-23T13:00:00.999Z"),
        (Some("2026-12-20 09:00"), "17:00", "2026-12-20T16:00:00.999Z"),
    ] {
        let since = since.map(|since| parse_time(since, Since, &now()).unwrap());
        let found = parse_to_rfc3339(until, Until(since.as_ref()), &now());
        assert_eq!(found.as_deref(), Ok(expected), "{since:?} to {until}");
    }
    // The coordinators' clocks may be slightly ahead of the local clock.
    assert!(parse_time("2026-12-24T14:00:30Z", AsOf, &now()).is_ok());
}

#[test]
fn a_skipped_or_repeated_local_time_is_rejected() {
    let summer = zoned_time("2026-03-29T12:00:00Z", "Europe/Berlin");
    for text in ["2026-03-29 02:30", "02:30", "today 02:30"] {
        let refused = parse_to_rfc3339(text, TimeArgumentUsage::AsOf, &summer).unwrap_err();
        assert!(refused.contains("not exist"), "{refused}");
    }
    let winter = zoned_time("2026-10-25T12:00:00Z", "Europe/Berlin");
    let refused = parse_to_rfc3339("02:30", TimeArgumentUsage::AsOf, &winter).unwrap_err();
    for (written, expected) in [
        ("2026-10-25 02:30:00+02", "2026-10-25T00:30:00.999Z"),
        ("2026-10-25 02:30:00+01", "2026-10-25T01:30:00.999Z"),
    ] {
        assert!(refused.contains(written), "{refused}");
        assert_eq!(
            parse_to_rfc3339(written, TimeArgumentUsage::AsOf, &winter).as_deref(),
            Ok(expected)
        );
    }
    // A whole day includes both.
    let day = parse_to_rfc3339("2026-10-25", TimeArgumentUsage::AsOf, &winter);
    assert_eq!(day.as_deref(), Ok("2026-10-25T22:59:59.999Z"));
    let midnight = zoned_time("2026-12-24T12:00:00Z", "America/Santiago");
    let first = parse_to_rfc3339("2026-09-06", TimeArgumentUsage::Since, &midnight);
    assert_eq!(first.as_deref(), Ok("2026-09-06T04:00:00.000Z"), "a day that begins at one");
}
