//! Retention rule types, and the value that a policy sets for each.

use std::fmt;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// Minimum interval, in seconds, between the backups of an agent in watch mode.
const MIN_BACKUP_INTERVAL_SECS: u64 = 4;

/// A type of retention rule. Rules are independent: a backup is kept if any rule selects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RetentionRule {
    /// Keeps the newest N backups.
    Last,
    /// Keeps all backups within N seconds before the newest one.
    Within,
    /// Keeps one backup for each of the last N hours that have a backup.
    Hourly,
    /// Like `Hourly`, for days.
    Daily,
    /// Like `Hourly`, for ISO weeks.
    Weekly,
    /// Like `Hourly`, for months.
    Monthly,
    /// Like `Hourly`, for years.
    Yearly,
}

impl RetentionRule {
    /// All rules, in storage order.
    pub const ALL: [Self; 7] = [
        Self::Last,
        Self::Within,
        Self::Hourly,
        Self::Daily,
        Self::Weekly,
        Self::Monthly,
        Self::Yearly,
    ];
    /// The calendar rules, shortest period first.
    pub const CALENDAR: [Self; 5] =
        [Self::Hourly, Self::Daily, Self::Weekly, Self::Monthly, Self::Yearly];

    /// Returns the rule's key in a policy file.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Last => "last",
            Self::Within => "within",
            Self::Hourly => "hourly",
            Self::Daily => "daily",
            Self::Weekly => "weekly",
            Self::Monthly => "monthly",
            Self::Yearly => "yearly",
        }
    }

    /// Returns the rule's maximum value.
    pub const fn max_value(self) -> u64 {
        match self {
            Self::Within => 36_500 * DAY,
            _ => 1_000_000,
        }
    }

    /// Formats a value of this rule as it is written in a policy file.
    pub fn format_value(self, number: u64) -> String {
        if self != Self::Within {
            return number.to_string();
        }
        let units = [(DAY, "d"), (HOUR, "h"), (MINUTE, "min")];
        let whole = units.into_iter().find(|(unit, _)| number.is_multiple_of(*unit));
        let (unit, name) = whole.unwrap_or((1, "s"));
        format!("{}{name}", number / unit)
    }
}

/// The value of each retention rule. Zero disables a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetentionRuleSet([u64; RetentionRule::ALL.len()]);

impl RetentionRuleSet {
    /// Returns the value of a rule.
    pub const fn get(&self, rule: RetentionRule) -> u64 {
        self.0[rule as usize]
    }

    /// Returns a copy with one rule's value replaced.
    #[must_use]
    pub const fn with(mut self, rule: RetentionRule, number: u64) -> Self {
        self.0[rule as usize] = number;
        self
    }

    /// Returns the enabled rules with their values.
    pub fn rules(&self) -> impl Iterator<Item = (RetentionRule, u64)> + use<> {
        RetentionRule::ALL.into_iter().zip(self.0).filter(|(_, number)| *number > 0)
    }

    /// Combines two rule sets by taking the larger value of each rule.
    #[must_use]
    pub fn merged_with(self, other: Self) -> Self {
        other.rules().fold(self, |sum, (rule, number)| sum.with(rule, number.max(sum.get(rule))))
    }

    /// Returns whether any rule is time-based. With only a count, a compromised agent could
    /// displace every backup by committing new ones.
    pub fn has_time_based_rule(&self) -> bool {
        self.rules().any(|(rule, _)| rule != RetentionRule::Last)
    }

    /// Returns the maximum number of backups that these rules keep for a constantly changing
    /// cluster, excluding protected backups.
    pub fn max_backups(&self) -> u64 {
        let newest = self
            .get(RetentionRule::Last)
            .max(self.get(RetentionRule::Within) / MIN_BACKUP_INTERVAL_SECS + 1);
        newest + RetentionRule::CALENDAR.into_iter().map(|rule| self.get(rule)).sum::<u64>()
    }
}

/// Formats the rules as they are written in a policy file, without the braces.
impl fmt::Display for RetentionRuleSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules =
            self.rules().map(|(rule, n)| format!("{}: {}", rule.as_str(), rule.format_value(n)));
        f.write_str(&rules.collect::<Vec<_>>().join(", "))
    }
}
