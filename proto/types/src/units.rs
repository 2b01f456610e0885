//! Newtypes for log time, feature levels and byte counts, and a helper for formatting counts.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Milliseconds since the Unix epoch, as recorded in log entries by the leader. The replicated
/// state keeps the largest value seen, so log time never goes backwards.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct LogTime(u64);

impl LogTime {
    /// The Unix epoch.
    pub const ZERO: Self = Self(0);

    /// Wraps milliseconds since the Unix epoch.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }
    /// Returns the milliseconds since the Unix epoch.
    pub const fn as_millis(self) -> u64 {
        self.0
    }
    /// Adds `millis`, saturating on overflow.
    #[must_use]
    pub const fn plus_millis(self, millis: u64) -> Self {
        Self(self.0.saturating_add(millis))
    }
    /// Returns the time `millis` earlier, or zero if that is before 1970.
    #[must_use]
    pub const fn minus_millis(self, millis: u64) -> Self {
        Self(self.0.saturating_sub(millis))
    }
    /// Returns the milliseconds since `earlier`, or 0 if `earlier` is later.
    pub const fn millis_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// A feature level, which determines the commands, encodings and requests that a release supports.
///
/// It increases by one with each release that adds something that the previous release cannot read.
/// A fleet has an active level, and each data directory records the level required to use it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(u16);

impl Level {
    /// The first level, at which a new log starts. Stored data of every level can be read.
    pub const OLDEST: Self = Self(1);
    /// The lowest level at which coordinators serve. They raise older data to it first.
    pub const RUNNING: Self = Self(11);
    /// The highest level that this release supports.
    pub const NEWEST: Self = Self(11);

    /// Wraps a number.
    pub const fn new(number: u16) -> Self {
        Self(number)
    }
    /// Returns the number.
    pub const fn get(self) -> u16 {
        self.0
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::OLDEST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A number of bytes, displayed in binary units.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct ByteCount(u64);

impl ByteCount {
    /// Wraps a number of bytes.
    pub const fn new(bytes: u64) -> Self {
        Self(bytes)
    }
    /// Returns the number of bytes.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for ByteCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", bytesize::ByteSize(self.0).display().iec())
    }
}

/// Formats a number with a singular or plural noun, such as "1 item", "2 items" or "3 entries".
pub fn count(number: impl Into<u64>, noun: &str) -> String {
    let number = number.into();
    match noun.strip_suffix('y').filter(|stem| !stem.ends_with(['a', 'e'])) {
        _ if number == 1 => format!("1 {noun}"),
        Some(stem) => format!("{number} {stem}ies"),
        None => format!("{number} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::{ByteCount, count};

    #[test]
    fn numbers_get_singular_or_plural_nouns() {
        for (number, noun, text) in [
            (0_u64, "item", "0 items"),
            (1, "item", "1 item"),
            (2, "recovery point", "2 recovery points"),
            (1, "entry", "1 entry"),
            (3, "entry", "3 entries"),
            (2, "key", "2 keys"),
            (2, "day", "2 days"),
        ] {
            assert_eq!(count(number, noun), text);
        }
    }

    #[test]
    fn byte_counts_print_in_binary_units() {
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.0 KiB"),
            (1536, "1.5 KiB"),
            (5 << 20, "5.0 MiB"),
            (3 << 30, "3.0 GiB"),
            (u64::MAX, "16.0 EiB"),
        ] {
            assert_eq!(ByteCount::new(bytes).to_string(), text);
        }
    }
}
