//! When something is due: a cron pattern in a time zone, for the coordinators' snapshots and the
//! agents' backups. Asks no clock.

use croner::Cron;
use croner::parser::{CronParser, Seconds};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use proto_types::LogTime;

/// How a pattern is written, for whoever wrote another one.
const WRITE: &str = "use five cron fields (minute hour day month weekday), such as \"30 2 * * *\"";

/// A cron pattern in a time zone.
#[derive(Debug, Clone)]
pub struct Schedule {
    cron: Cron,
    zone: TimeZone,
}

impl Schedule {
    /// Reads a pattern of five fields and the name of a zone. A sixth field, in front and for seconds, is
    /// taken where nobody can have meant five.
    ///
    /// # Errors
    /// Which of the two is wrong, and how to write it; also a pattern that never comes due.
    pub fn parse(pattern: &str, zone: &str) -> Result<Self, String> {
        let parser = CronParser::builder().seconds(Seconds::Optional).build();
        let refused = |what: &str| format!("schedule: {pattern:?}: {what}; {WRITE}");
        let cron = parser.parse(pattern).map_err(|error| refused(&error.to_string()))?;
        let fields: Vec<&str> = pattern.split_whitespace().collect();
        if fields.len() > 5 && !names_seconds(&fields) {
            return Err(refused(
                "too many fields: the first would be read as seconds, so the schedule would run \
                 more often than intended",
            ));
        }
        if let Some(wide) = wide_step(&fields) {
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
        let schedule = Self { cron, zone };
        match schedule.next(LogTime::ZERO) {
            Some(_) => Ok(schedule),
            None => Err(refused("the schedule never runs, because that date does not exist")),
        }
    }

    /// The next times after `now`, for people: a pattern says less than they do.
    #[must_use]
    pub fn told(&self, now: LogTime) -> String {
        let times = std::iter::successors(self.next(now), |time| self.next(*time)).take(TOLD);
        let told = times.filter_map(|time| self.zoned(time));
        let told = told.map(|time| time.strftime("%a %Y-%m-%d %H:%M:%S %:z").to_string());
        told.collect::<Vec<_>>().join(", ")
    }

    /// The last time at or before `now` that it names; `None` where there is none.
    #[must_use]
    pub fn last(&self, now: LogTime) -> Option<LogTime> {
        let last = self.cron.find_previous_occurrence(&self.zoned(now)?, true).ok()?;
        millis(&last)
    }

    /// The first time after `now` that it names; `None` where there is none.
    #[must_use]
    pub fn next(&self, now: LogTime) -> Option<LogTime> {
        let next = self.cron.find_next_occurrence(&self.zoned(now)?, false).ok()?;
        millis(&next)
    }

    fn zoned(&self, time: LogTime) -> Option<Zoned> {
        let time = Timestamp::from_millisecond(i64::try_from(time.as_millis()).ok()?).ok()?;
        Some(time.to_zoned(self.zone.clone()))
    }
}

/// So many times are told.
const TOLD: usize = 3;

/// How many values the fields have: minute, hour, day, month, weekday.
const VALUES: [u32; 5] = [60, 24, 31, 12, 7];

/// A step that leads out of its field: `*/90` for minutes comes due each hour, for each begins anew.
fn wide_step(fields: &[&str]) -> Option<String> {
    // In front of five there are seconds, as many as minutes.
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

/// Whether a pattern of more than five fields must begin with seconds: it names the first of them and an hour
/// (`0 30 2 * * *`), or it is for every few seconds and nothing else (`*/5 * * * * *`). In `30 2 * * * *`
/// and `30 2 1 * * *` somebody wrote half past two, and a field too many. A seventh, for years, would end one day.
fn names_seconds(fields: &[&str]) -> bool {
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
            // At its very minute it is due, and the next one is tomorrow's.
            ("2026-12-01T01:30:00Z", "2026-12-01T01:30:00Z", "2026-12-02T01:30:00Z"),
        ] {
            assert_eq!(zoned.last(at(now)), Some(at(last)), "{now}");
            assert_eq!(zoned.next(at(now)), Some(at(next)), "{now}");
        }
        let weekly = Schedule::parse("0 4 * * SUN", "UTC").unwrap();
        assert_eq!(weekly.last(at("2026-11-21T14:05:00Z")), Some(at("2026-11-15T04:00:00Z")));
        let told = zoned.told(at("2026-12-24T12:00:00Z"));
        let expected = "Fri 2026-12-25 02:30:00 +01:00, Sat 2026-12-26 02:30:00 +01:00, Sun";
        assert!(told.starts_with(expected), "{told}");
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
    fn a_schedule_comes_due_as_it_looks_or_is_refused() {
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
            // With seconds, where nothing else can be meant.
            ("0 30 2 * * *", DAY),
            ("0 0 */6 * * *", 6 * 3600),
            ("*/2 * * * * *", 2),
            ("* * * * * *", 1),
            ("0 30 2 * * ? *", DAY),
        ] {
            assert_eq!(often(pattern), Ok(seconds), "{pattern}");
        }
        for (pattern, said) in [
            ("30 2 * * * *", "too many fields"),
            ("0 3 * * * *", "too many fields"),
            ("0 */6 * * * *", "too many fields"),
            ("* 30 2 * * *", "too many fields"),
            ("30 2 * * * * *", "too many fields"),
            ("30 2 1 * * *", "too many fields"),
            ("0 30 2 * * * 2027", "too many fields"),
            ("*/90 * * * *", "step 90 in */90 exceeds the field's 60 values"),
            ("0 */48 * * *", "step 48 in */48 exceeds the field's 24 values"),
            ("0 1-23/30 * * *", "step 30 in 1-23/30 exceeds the field's 24 values"),
            ("0 0 */60 * *", "step 60 in */60 exceeds the field's 31 values"),
            ("0 0 * */24 *", "step 24 in */24 exceeds the field's 12 values"),
            ("0 0 * * */14", "step 14 in */14 exceeds the field's 7 values"),
            ("*/120 * * * * *", "step 120 in */120 exceeds the field's 60 values"),
            ("0 */90 * * * *", "too many fields"),
            ("0 30 */48 * * *", "step 48 in */48 exceeds the field's 24 values"),
            ("30 2 31 2 *", "never runs"),
            ("30 2 30 2 *", "never runs"),
            ("0 0 31 4,6,9,11 *", "never runs"),
            ("0 30 2 31 2 *", "never runs"),
        ] {
            let refused = often(pattern).unwrap_err();
            assert!(refused.contains(said) && refused.ends_with(WRITE), "{refused}");
        }
    }
}
