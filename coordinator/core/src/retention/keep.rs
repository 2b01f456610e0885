//! How much is kept of a cluster: a number for each rule.

use std::fmt;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// An agent that follows changes commits a point so often at most, in seconds.
const POINT_EVERY: u64 = 4;

/// A reason to keep points. Each stands alone: a point stays if any of them wants it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// So many of the newest.
    Last,
    /// All of so many seconds before the newest.
    Within,
    /// One of each hour that has any, of so many hours.
    Hourly,
    /// The same of days.
    Daily,
    /// The same of ISO weeks.
    Weekly,
    /// The same of months.
    Monthly,
    /// The same of years.
    Yearly,
}

impl Rule {
    /// All of them, as they are stored.
    pub const ALL: [Self; 7] = [
        Self::Last,
        Self::Within,
        Self::Hourly,
        Self::Daily,
        Self::Weekly,
        Self::Monthly,
        Self::Yearly,
    ];
    /// Those that count periods, the finest first.
    pub const CALENDAR: [Self; 5] =
        [Self::Hourly, Self::Daily, Self::Weekly, Self::Monthly, Self::Yearly];

    /// Its key in a policy file.
    #[must_use]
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

    /// The largest number that it takes.
    #[must_use]
    pub const fn most(self) -> u64 {
        match self {
            Self::Within => 36_500 * DAY,
            _ => 1_000_000,
        }
    }

    /// A number of this rule as a policy file has it.
    #[must_use]
    pub fn show(self, number: u64) -> String {
        if self != Self::Within {
            return number.to_string();
        }
        let units = [(DAY, "d"), (HOUR, "h"), (MINUTE, "min")];
        let whole = units.into_iter().find(|(unit, _)| number.is_multiple_of(*unit));
        let (unit, name) = whole.unwrap_or((1, "s"));
        format!("{}{name}", number / unit)
    }
}

/// A number for each rule; 0 where the rule keeps nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Keep([u64; Rule::ALL.len()]);

impl Keep {
    /// The number of a rule.
    #[must_use]
    pub const fn get(&self, rule: Rule) -> u64 {
        self.0[rule as usize]
    }

    /// The same with another number for one rule.
    #[must_use]
    pub const fn with(mut self, rule: Rule, number: u64) -> Self {
        self.0[rule as usize] = number;
        self
    }

    /// The rules that keep something, with their numbers.
    pub fn rules(&self) -> impl Iterator<Item = (Rule, u64)> + use<> {
        Rule::ALL.into_iter().zip(self.0).filter(|(_, number)| *number > 0)
    }

    /// Both promises at once: the larger number of each rule.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        other.rules().fold(self, |sum, (rule, number)| sum.with(rule, number.max(sum.get(rule))))
    }

    /// Whether it goes by time at all. By numbers alone, an agent in the wrong hands could push out
    /// every point with new ones.
    #[must_use]
    pub fn goes_by_time(&self) -> bool {
        self.rules().any(|(rule, _)| rule != Rule::Last)
    }

    /// The most points that its rules keep of a cluster that changes all the time. Beside them stay
    /// those that always do.
    #[must_use]
    pub fn points_most(&self) -> u64 {
        let newest = self.get(Rule::Last).max(self.get(Rule::Within) / POINT_EVERY + 1);
        newest + Rule::CALENDAR.into_iter().map(|rule| self.get(rule)).sum::<u64>()
    }
}

/// As a policy file has it, without the braces.
impl fmt::Display for Keep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules = self.rules().map(|(rule, n)| format!("{}: {}", rule.as_str(), rule.show(n)));
        f.write_str(&rules.collect::<Vec<_>>().join(", "))
    }
}
