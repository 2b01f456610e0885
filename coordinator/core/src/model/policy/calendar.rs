//! Calendar periods (hours, days, weeks, months and years) in a policy's time zone.
//!
//! The log entry includes the zone's UTC offsets. Releases and hosts have different time zone
//! databases, but all replicas must prune the same backups (R1).

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use proto_types::LogTime;

use super::keep::RetentionRule;
use crate::limits::{POLICY_TEXT_BYTES_MAX, ZONE_CHANGES_MAX};

/// The range for which offsets are stored, 2020 to 2100, in Unix seconds. The first and last
/// offsets also apply outside it.
const STORED_RANGE: std::ops::Range<i64> = 1_577_836_800..4_102_444_800;

/// A time zone, stored as a table of UTC offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyTimeZone {
    name: String,
    /// Pairs of start time in Unix seconds and offset in seconds east of UTC. Sorted and never
    /// empty.
    offsets: Vec<(i64, i32)>,
}

/// An hour, day, week, month or year. Values are meaningful only when compared for equality.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CalendarPeriod(i64, i32);

impl PolicyTimeZone {
    /// Builds the offset table of a time zone.
    pub fn of(zone: &TimeZone) -> Self {
        let first = Timestamp::from_second(STORED_RANGE.start).unwrap_or_default();
        let mut offsets = vec![(STORED_RANGE.start, zone.to_offset(first).seconds())];
        let changes = zone.following(first);
        let changes = changes.map(|to| (to.timestamp().as_second(), to.offset().seconds()));
        offsets.extend(changes.take_while(|(second, _)| STORED_RANGE.contains(second)));
        offsets.dedup_by_key(|(_, offset)| *offset);
        Self { name: zone.iana_name().unwrap_or("UTC").to_owned(), offsets }
    }

    /// Creates a zone from its stored form, or returns `None` if that is invalid.
    pub(crate) fn from_stored(name: String, offsets: Vec<(i64, i32)>) -> Option<Self> {
        let is_zone = name.len() <= POLICY_TEXT_BYTES_MAX
            && (1..=ZONE_CHANGES_MAX).contains(&offsets.len())
            && offsets.is_sorted_by(|a, b| a.0 < b.0)
            && offsets.iter().all(|(_, offset)| Offset::from_seconds(*offset).is_ok());
        is_zone.then_some(Self { name, offsets })
    }

    /// Returns the IANA name.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn offsets(&self) -> &[(i64, i32)] {
        &self.offsets
    }

    fn offset(&self, second: i64) -> i32 {
        let next_change = self.offsets.partition_point(|(from, _)| *from <= second);
        self.offsets[next_change.saturating_sub(1)].1
    }

    /// Converts `time` to local time in this zone.
    pub(crate) fn local(&self, time: LogTime) -> DateTime {
        let second = second(time);
        let offset = Offset::from_seconds(self.offset(second)).unwrap_or(Offset::UTC);
        offset.to_datetime(Timestamp::from_second(second).unwrap_or(Timestamp::MAX))
    }

    /// Returns the period of a calendar rule that contains `time`.
    pub(crate) fn period(&self, rule: RetentionRule, time: LogTime) -> CalendarPeriod {
        let offset = self.offset(second(time));
        let hour = (second(time) + i64::from(offset)).div_euclid(3600);
        let day = hour.div_euclid(24);
        match rule {
            // The hour that repeats when DST ends counts as two hours.
            RetentionRule::Last | RetentionRule::Within | RetentionRule::Hourly => {
                CalendarPeriod(hour, offset)
            }
            RetentionRule::Daily => CalendarPeriod(day, 0),
            // Day 0 was a Thursday, and weeks start on Monday.
            RetentionRule::Weekly => CalendarPeriod((day + 3).div_euclid(7), 0),
            RetentionRule::Monthly => {
                let local = self.local(time);
                CalendarPeriod(local.year().into(), local.month().into())
            }
            RetentionRule::Yearly => CalendarPeriod(self.local(time).year().into(), 0),
        }
    }
}

fn second(time: LogTime) -> i64 {
    (time.as_millis() / 1000).cast_signed()
}
