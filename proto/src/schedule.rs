//! Cron schedules with time zones, for coordinator snapshots and agent backups. This module never
//! reads the clock.

use croner::Cron;
use croner::parser::{CronParser, Seconds};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use proto_types::LogTime;

use crate::v1;

/// The syntax hint appended to errors about a pattern.
const SYNTAX_HINT: &str =
    "use five cron fields (minute hour day month weekday), such as \"30 2 * * *\"";

/// A cron pattern in a time zone.
#[derive(Debug, Clone)]
pub struct Schedule {
    pattern: String,
    cron: Cron,
    zone: TimeZone,
}

impl Schedule {
    /// Parses a five-field cron pattern and a time zone name. A sixth, leading field for seconds is
    /// accepted only if the pattern cannot be a mistyped five-field one.
    ///
    /// # Errors
    /// Returns a message that names the invalid setting and its expected format. A pattern that
    /// never matches is also rejected.
    pub fn parse(pattern: &str, zone: &str) -> Result<Self, String> {
        let parser = CronParser::builder().seconds(Seconds::Optional).build();
        let refused = |what: &str| format!("schedule: {pattern:?}: {what}; {SYNTAX_HINT}");
        let cron = parser.parse(pattern).map_err(|error| refused(&error.to_string()))?;
        let fields: Vec<&str> = pattern.split_whitespace().collect();
        if fields.len() > 5 && !starts_with_seconds(&fields) {
            return Err(refused(
                "too many fields: the first would be read as seconds, so the schedule would run \
                 more often than intended",
            ));
        }
        if let Some(wide) = oversized_step(&fields) {
            return Err(refused(&wide));
        }
        let zone = if zone == "UTC" {
            TimeZone::UTC
        } else {
            TimeZone::get(zone).map_err(|error| {
                format!(
                    "time_zone: {zone:?}: {error}; use UTC or an IANA name such as Europe/Berlin"
                )
            })?
        };
        let schedule = Self { pattern: fields.join(" "), cron, zone };
        match schedule.next(LogTime::ZERO) {
            Some(_) => Ok(schedule),
            None => Err(refused("the schedule never runs, because that date does not exist")),
        }
    }

    /// Returns the pattern, with single spaces between its fields, and the time zone's name.
    pub fn to_message(&self) -> v1::CronSchedule {
        let time_zone = self.zone.iana_name().unwrap_or("UTC").to_owned();
        v1::CronSchedule { pattern: self.pattern.clone(), time_zone }
    }

    /// Returns the longest time between two runs of a five-field pattern, in milliseconds.
    ///
    /// Every day with runs has the same ones, so it checks those of two days, and then each midnight
    /// and each change of the UTC offset in a leap year.
    pub fn longest_interval_millis(&self) -> u64 {
        const DAY_MILLIS: u64 = 86_400_000;
        let start = LogTime::from_millis(1_830_297_600_000); // 2028-01-01
        let (first, end) = (self.next(start), start.plus_millis(400 * DAY_MILLIS));
        let runs = std::iter::successors(first, |time| self.next(*time));
        let runs =
            runs.take_while(|time| time.millis_since(first.unwrap_or(start)) < 2 * DAY_MILLIS);
        let midnight = self.zoned(start).and_then(|time| time.start_of_day().ok());
        let midnights = std::iter::successors(midnight, |day| day.tomorrow().ok());
        let changes =
            self.zoned(start).into_iter().flat_map(|time| self.zone.following(time.timestamp()));
        let changes = changes.map(|change| change.timestamp().to_zoned(TimeZone::UTC));
        let within = |time: Zoned| millis(&time).filter(|time| *time < end);
        let boundaries = midnights.map_while(within).chain(changes.map_while(within));
        let boundaries =
            boundaries.flat_map(|time| [LogTime::from_millis(time.as_millis() - 1000), time]);
        let interval = |time| Some(self.next(time)?.millis_since(self.last(time)?));
        runs.chain(boundaries).filter_map(interval).max().unwrap_or(u64::MAX)
    }

    /// Formats the next few run times after `now`, which are easier to check than the pattern.
    pub fn format_upcoming(&self, now: LogTime) -> String {
        let times =
            std::iter::successors(self.next(now), |time| self.next(*time)).take(UPCOMING_COUNT);
        let upcoming = times.filter_map(|time| self.zoned(time));
        let upcoming = upcoming.map(|time| time.strftime("%a %Y-%m-%d %H:%M:%S %:z").to_string());
        upcoming.collect::<Vec<_>>().join(", ")
    }

    /// Returns the last scheduled time at or before `now`, if any.
    pub fn last(&self, now: LogTime) -> Option<LogTime> {
        let last = self.cron.find_previous_occurrence(&self.zoned(now)?, true).ok()?;
        millis(&last)
    }

    /// Returns the first scheduled time after `now`, if any.
    pub fn next(&self, now: LogTime) -> Option<LogTime> {
        let next = self.cron.find_next_occurrence(&self.zoned(now)?, false).ok()?;
        millis(&next)
    }

    fn zoned(&self, time: LogTime) -> Option<Zoned> {
        let time = Timestamp::from_millisecond(i64::try_from(time.as_millis()).ok()?).ok()?;
        Some(time.to_zoned(self.zone.clone()))
    }
}

/// Number of upcoming run times to display.
const UPCOMING_COUNT: usize = 3;

/// Number of possible values for each field: minute, hour, day, month and weekday.
const VALUES: [u32; 5] = [60, 24, 31, 12, 7];

/// Describes a step that exceeds its field's range. For example, `*/90` for minutes would run every
/// hour, because counting restarts each hour.
fn oversized_step(fields: &[&str]) -> Option<String> {
    // A leading seconds field has as many values as the minutes field.
    let values = VALUES[..1].iter().filter(|_| fields.len() > 5).chain(&VALUES);
    fields.iter().zip(values).find_map(|(field, values)| {
        let steps = field.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u32>().ok());
        let wide = steps.max().filter(|step| step > values)?;
        Some(format!(
            "the step {wide} in {field} exceeds the field's {values} values, so the schedule \
             would run more often than intended"
        ))
    })
}

/// Returns `true` if a pattern with more than five fields unambiguously starts with seconds. It
/// must either specify second 0 and an hour (`0 30 2 * * *`), or only an interval in seconds
/// (`*/5 * * * * *`).
///
/// `30 2 * * * *` and `30 2 1 * * *` most likely mean 02:30 with one field too many. A seventh
/// field must be a wildcard, because a schedule limited to certain years would eventually stop.
fn starts_with_seconds(fields: &[&str]) -> bool {
    let is_any = |field: &&str| matches!(*field, "*" | "?");
    let names_hour = fields[0].bytes().all(|b| b == b'0') && !is_any(&fields[2]);
    let is_of_seconds = fields[0].starts_with('*') && fields[1..].iter().all(is_any);
    (names_hour || is_of_seconds) && fields[6..].iter().all(is_any)
}

fn millis(time: &Zoned) -> Option<LogTime> {
    u64::try_from(time.timestamp().as_millisecond()).ok().map(LogTime::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> LogTime {
        let millis = text.parse::<Timestamp>().unwrap().as_millisecond();
        LogTime::from_millis(u64::try_from(millis).unwrap())
    }

    #[test]
    fn schedules_follow_their_time_zone_through_its_changes() {
        let zoned = Schedule::parse("30 2 * * *", "Europe/Berlin").unwrap();
        for (now, last, next) in [
            ("2026-07-01T12:00:00Z", "2026-07-01T00:30:00Z", "2026-07-02T00:30:00Z"),
            ("2026-12-01T12:00:00Z", "2026-12-01T01:30:00Z", "2026-12-02T01:30:00Z"),
            // At the exact scheduled time, the last run is now and the next is tomorrow.
            ("2026-12-01T01:30:00Z", "2026-12-01T01:30:00Z", "2026-12-02T01:30:00Z"),
        ] {
            assert_eq!(zoned.last(at(now)), Some(at(last)), "{now}");
            assert_eq!(zoned.next(at(now)), Some(at(next)), "{now}");
        }
        let weekly = Schedule::parse("0 4 * * SUN", "UTC").unwrap();
        assert_eq!(weekly.last(at("2026-11-21T14:05:00Z")), Some(at("2026-11-15T04:00:00Z")));
        let upcoming = zoned.format_upcoming(at("2026-12-24T12:00:00Z"));
        let expected = "Fri 2026-12-25 02:30:00 +01:00, Sat 2026-12-26 02:30:00 +01:00, Sun";
        assert!(upcoming.starts_with(expected), "{upcoming}");
        for (pattern, zone, key) in [
            ("every day", "UTC", "schedule: "),
            ("61 * * * *", "UTC", "schedule: "),
            ("* * * * *", "Mars/Base", "time_zone: "),
        ] {
            let problem = Schedule::parse(pattern, zone).unwrap_err();
            assert!(problem.starts_with(key) && problem.contains("use "), "{problem}");
        }
    }

    #[test]
    fn longest_interval_includes_weekends_months_and_dst() {
        for (pattern, zone, hours) in [
            ("0 * * * *", "UTC", 1),
            ("0 9,17 * * *", "UTC", 16),
            ("0 0,1,22 * * *", "UTC", 21),
            ("0 * * * 1-5", "UTC", 49),
            ("0 4 1 * *", "UTC", 31 * 24),
            ("0 * * 1-11 *", "UTC", 31 * 24 + 1),
            ("0 12 * * *", "Europe/Berlin", 25),
        ] {
            let longest = Schedule::parse(pattern, zone).unwrap().longest_interval_millis();
            assert_eq!(longest, hours * 3_600_000, "{pattern}");
        }
    }

    #[test]
    fn a_schedule_runs_as_written_or_is_rejected() {
        let often = |pattern: &str| {
            let schedule = Schedule::parse(pattern, "UTC")?;
            let first = schedule.next(at("2026-12-24T14:05:00Z")).unwrap();
            Ok::<_, String>(schedule.next(first).unwrap().millis_since(first) / 1000)
        };
        const DAY: u64 = 24 * 3600;
        for (pattern, seconds) in [
            ("30 2 * * *", DAY),
            ("*/15 * * * *", 900),
            ("*/60 * * * *", 3600),
            ("0 */24 * * *", DAY),
            ("@daily", DAY),
            (" 30  2 * * 1-5 ", 3 * DAY),
            ("0 0 29 2 *", 4 * 365 * DAY + DAY),
            // Patterns with an unambiguous seconds field.
            ("0 30 2 * * *", DAY),
            ("0 0 */6 * * *", 6 * 3600),
            ("*/2 * * * * *", 2),
            ("* * * * * *", 1),
            ("0 30 2 * * ? *", DAY),
        ] {
            assert_eq!(often(pattern), Ok(seconds), "{pattern}");
        }
        for (pattern, expected) in [
            ("30 2 * * * *", &["too many"][..]),
            ("0 3 * * * *", &["too many"]),
            ("0 */6 * * * *", &["too many"]),
            ("* 30 2 * * *", &["too many"]),
            ("30 2 * * * * *", &["too many"]),
            ("30 2 1 * * *", &["too many"]),
            ("0 30 2 * * * 2027", &["too many"]),
            ("*/90 * * * *", &["90 in */90", "60 values"]),
            ("0 */48 * * *", &["48 in */48", "24 values"]),
            ("0 1-23/30 * * *", &["30 in 1-23/30", "24 values"]),
            ("0 0 */60 * *", &["60 in */60", "31 values"]),
            ("0 0 * */24 *", &["24 in */24", "12 values"]),
            ("0 0 * * */14", &["14 in */14", "7 values"]),
            ("*/120 * * * * *", &["120 in */120", "60 values"]),
            ("0 */90 * * * *", &["too many"]),
            ("0 30 */48 * * *", &["48 in */48", "24 values"]),
            ("30 2 31 2 *", &["never"]),
            ("30 2 30 2 *", &["never"]),
            ("0 0 31 4,6,9,11 *", &["never"]),
            ("0 30 2 31 2 *", &["never"]),
        ] {
            let refused = often(pattern).unwrap_err();
            assert!(
                expected.iter().all(|part| refused.contains(part))
                    && refused.ends_with(SYNTAX_HINT),
                "{refused}"
            );
        }
    }
}
