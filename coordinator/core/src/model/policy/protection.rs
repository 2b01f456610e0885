//! The settings of a policy besides retention: the backup schedule, the recovery point objective
//! (RPO) and the drill interval.

use std::fmt;

use super::keep::RetentionRule;
use crate::limits::SCHEDULE_BYTES_MAX;

/// The drill intervals that have a name, in seconds.
pub const DRILL_INTERVALS: [(&str, u64); 3] =
    [("daily", 86_400), ("weekly", 7 * 86_400), ("monthly", 30 * 86_400)];

/// A policy's settings besides retention. Empty and zero values are unset.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProtectionSettings {
    /// A cron pattern, in the time zone of the policy file.
    pub schedule: String,
    /// The longest time that a source may go without a complete backup.
    pub rpo_seconds: u64,
    /// The time between drills.
    pub drill_seconds: u64,
    /// The file line of each setting, in the order of the fields.
    pub lines: [u32; 3],
}

impl ProtectionSettings {
    /// Returns whether the settings are equal apart from their line numbers.
    pub(crate) fn has_same_values(&self, other: &Self) -> bool {
        (&self.schedule, self.rpo_seconds, self.drill_seconds)
            == (&other.schedule, other.rpo_seconds, other.drill_seconds)
    }

    /// Returns whether nothing is set.
    pub fn is_empty(&self) -> bool {
        self.has_same_values(&Self::default())
    }

    pub(super) fn is_valid(&self) -> bool {
        is_schedule_text(&self.schedule)
            && self.rpo_seconds.max(self.drill_seconds) <= RetentionRule::Within.max_value()
    }

    /// Returns the key, the value as written in a policy file, and the line of each setting.
    pub fn entries(&self) -> impl Iterator<Item = (&'static str, String, u32)> {
        let duration = |seconds| (seconds > 0).then(|| RetentionRule::Within.format_value(seconds));
        let named = DRILL_INTERVALS.iter().find(|(_, seconds)| *seconds == self.drill_seconds);
        let drill = named.map(|(name, _)| (*name).to_owned()).or(duration(self.drill_seconds));
        let schedule = Some(self.schedule.clone()).filter(|pattern| !pattern.is_empty());
        let values =
            [("schedule", schedule), ("rpo", duration(self.rpo_seconds)), ("drill", drill)];
        values
            .into_iter()
            .zip(self.lines)
            .filter_map(|((key, value), line)| Some((key, value?, line)))
    }
}

/// Formats the settings for the audit log, each after a comma.
impl fmt::Display for ProtectionSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entries().try_for_each(|(key, value, _)| write!(f, ", {key}: {value}"))
    }
}

/// A cron pattern in a time zone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CronSchedule {
    pub pattern: String,
    /// The IANA name.
    pub time_zone: String,
}

impl CronSchedule {
    /// Returns whether both texts are short and safe to display.
    pub fn is_valid(&self) -> bool {
        is_schedule_text(&self.pattern) && is_schedule_text(&self.time_zone)
    }
}

fn is_schedule_text(text: &str) -> bool {
    text.len() <= SCHEDULE_BYTES_MAX && text.bytes().all(|b| b == b' ' || b.is_ascii_graphic())
}
