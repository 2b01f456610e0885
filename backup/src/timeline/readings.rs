//! The reading times of sources, and the gaps between them.

use bundle::{Completeness, Item, ItemKind, SourceReading};
use proto_types::LogTime;
use serde::Serialize;

use super::{BackupMetadata, ItemRules, Timeline, run_at};
use crate::history::{BackupItems, ItemChangeKind};
use crate::items::records::is_partly_listed;
use crate::store::BackupInfo;

/// By default, a restore accepts data that is this much older than requested.
pub const GAP_MILLIS_DEFAULT: u64 = 15 * 60_000;

/// The time at which the items of a source in a backup were read, by the coordinators' clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reading {
    pub time: LogTime,
    /// If not set, they were read at or before `time`.
    pub is_exact: bool,
    pub is_watched: bool,
}

/// Why the state of an item is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    Pruned,
    Unreadable,
    Undecrypted,
    Failed,
    Unlisted,
    NotSelected,
    AgentDown,
    NotWatched,
}

impl Reason {
    /// Returns the cause of a gap, as a clause.
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Pruned => "the backups of that time were pruned",
            Self::Unreadable => "the backups of that time cannot be read",
            Self::Undecrypted => "the agent could not decrypt it",
            Self::Failed => "the agent failed to read it",
            Self::Unlisted => "the agent could read only a part of it",
            Self::NotSelected => "the agent did not back it up",
            Self::AgentDown => "the agent was not running",
            Self::NotWatched => "no watch is known to cover that time",
        }
    }
}

/// Why a backup has, or may not have, the state of a source at the requested time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Basis {
    /// The user named the backup.
    Named,
    /// A watch shows that it was current.
    Exact,
    /// The source was never read again.
    LastKnown,
    /// The next reading has no other version of a selected item.
    NoOtherVersion,
    /// It has, but the backup was current shortly before the requested time.
    Near,
    /// The user must choose between the two readings.
    Gap,
}

/// The time between two readings of a source in which its state is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    pub reason: Reason,
    /// The last time at which the earlier reading was known to be current.
    pub from: LogTime,
    pub until: LogTime,
    /// The indexes of the backups with the two readings.
    pub before: usize,
    pub after: usize,
    /// Whether `from` assumes that an agent of an older release kept watching, which it did not record.
    pub is_assumed: bool,
}

impl Gap {
    /// Returns the basis for restoring the state at `time` from the earlier reading.
    pub fn basis(&self, time: LogTime, has_other_version: bool, allowed_millis: u64) -> Basis {
        match time.millis_since(self.from) {
            0 if !self.is_assumed => Basis::Exact,
            _ if !has_other_version => Basis::NoOtherVersion,
            age if age <= allowed_millis => Basis::Near,
            _ => Basis::Gap,
        }
    }
}

/// A version that an item may have had during a gap.
#[derive(Debug, Clone, Copy)]
pub struct OtherVersion<'t> {
    /// The item before the gap, unless it was absent.
    pub old: Option<&'t Item>,
    pub new: &'t Item,
    /// The first backup with the new version.
    pub place: usize,
}

impl BackupMetadata {
    /// Describes a backup, given all of its items.
    pub fn of(backup: &BackupItems, rules: &ItemRules) -> Self {
        let BackupItems { info, items, source_statuses, metadata, .. } = backup;
        let sources = source_statuses.iter().map(|it| &it.source);
        let partly_listed = sources.clone().filter(|it| is_partly_listed(items.of_source(it)));
        let undecrypted = sources.filter(|it| (rules.is_undecrypted)(items, it)).cloned().collect();
        // Older releases record no readings. They watched Kubernetes, and read a sole source in every backup.
        let derived = source_statuses.iter().map(|status| {
            let is_watched =
                items.of_source(&status.source).take(2).any(|it| (rules.of_object)(it).is_some());
            let is_read = is_watched || source_statuses.len() == 1;
            let (is_read, unread) = match (&status.state, metadata.get(&status.source)) {
                (Completeness::Complete, _) => (is_read, Vec::new()),
                (Completeness::Incomplete(_), Some(data)) if is_watched => {
                    (true, (rules.unlisted)(data))
                }
                (Completeness::Incomplete(_), _) => (is_read, vec![Vec::new()]),
                (Completeness::Failed(_), _) => (false, vec![Vec::new()]),
            };
            let read_ms = if is_read { info.taken_ms } else { LogTime::default() };
            let source = status.source.clone();
            SourceReading { source, read_ms, same_until_ms: read_ms, is_watched, unread }
        });
        let is_derived = backup.readings.is_empty();
        Self {
            info: info.clone(),
            source_statuses: source_statuses.clone(),
            predecessor: backup.predecessor,
            undecrypted,
            partly_listed: partly_listed.cloned().collect(),
            readings: if is_derived { derived.collect() } else { backup.readings.clone() },
            is_derived,
        }
    }

    fn record(&self, source: &str) -> Option<&SourceReading> {
        self.readings.iter().find(|it| it.source == source)
    }

    /// Returns whether the backup has a source, and the source did not fail.
    pub fn was_read(&self, source: &str) -> bool {
        !matches!(self.source_status(source), None | Some(Completeness::Failed(_)))
    }

    /// Returns whether the agent could not decrypt the snapshot of a source.
    pub fn is_undecrypted(&self, source: &str) -> bool {
        self.undecrypted.iter().any(|it| it == source)
    }

    /// Converts a time of the agent's clock. If that is ahead, old data must not look newer.
    fn log_time(&self, time: LogTime) -> LogTime {
        let BackupInfo { taken_ms, committed_ms, .. } = self.info;
        time.minus_millis(taken_ms.millis_since(committed_ms)).min(committed_ms)
    }

    /// Returns when a source was read by the agent's clock, if that is known.
    fn read_ms(&self, source: &str) -> Option<LogTime> {
        // An agent that skips a source does not state that the backup is unchanged.
        if self.info.is_unchanged() && !self.is_derived && self.was_read(source) {
            return Some(self.info.taken_ms);
        }
        self.record(source).map(|it| it.read_ms).filter(|it| it.as_millis() > 0)
    }

    /// Returns when the items of a source were read.
    pub fn reading(&self, source: &str) -> Reading {
        let time = self.read_ms(source);
        Reading {
            time: self.log_time(time.unwrap_or(self.info.taken_ms)),
            is_exact: time.is_some(),
            is_watched: self.record(source).is_some_and(|it| it.is_watched),
        }
    }

    /// Returns whether the agent could not read an item. If the backup lists it, it is from an earlier one.
    pub fn is_unread(&self, item: &Item) -> bool {
        self.record(&item.key.source).is_some_and(|it| it.is_unread(&item.key.path))
    }

    /// Returns why the backup's reading proves nothing about an item.
    pub fn unknown(&self, item: &Item) -> Option<Reason> {
        match self.source_status(&item.key.source) {
            None => Some(Reason::NotSelected),
            Some(Completeness::Failed(_)) => Some(Reason::Failed),
            _ if self.hides(item) && self.is_undecrypted(&item.key.source) => {
                Some(Reason::Undecrypted)
            }
            _ => (self.hides(item) || self.is_unread(item)).then_some(Reason::Unlisted),
        }
    }

    /// Returns whether the agent failed to read all or part of a source.
    pub fn may_lack_items(&self, source: &str) -> bool {
        self.record(source).is_some_and(|it| !it.unread.is_empty())
    }
}

impl Timeline {
    /// Returns whether the backup `later` has a newer reading of a source than the backup `place`.
    fn is_read_again(&self, source: &str, place: usize, later: usize) -> bool {
        let (old, new) = (&self.backups[place], &self.backups[later]);
        let known = old.read_ms(source).unwrap_or(old.info.taken_ms);
        let steps = &self.steps[self.steps.partition_point(|it| it.newer < later)..];
        let mut pairs = steps.iter().take_while(|it| it.newer < place).flat_map(|it| &it.pairs);
        new.was_read(source)
            && (new.read_ms(source).is_some_and(|time| time > known)
                || pairs.any(|it| it.item.key.source == source))
    }

    /// Returns the gap until the first reading of a source from `time` on that shows the state of all `items`,
    /// or else until its next reading. Returns `None` if the source was never read again.
    pub fn gap_after(
        &self,
        place: usize,
        source: &str,
        items: &[&Item],
        time: LogTime,
    ) -> Option<Gap> {
        let unknown = |at: usize| items.iter().find_map(|item| self.backups[at].unknown(item));
        let mut readings = (0..place).rev().filter(|at| self.is_read_again(source, place, *at));
        let first = readings.next()?;
        let is_enough = |at: &usize| {
            unknown(*at).is_none_or(|it| it == Reason::Undecrypted)
                && self.backups[*at].reading(source).time >= time
        };
        let after = [first].into_iter().chain(readings).find(is_enough).unwrap_or(first);
        let (old, new) = (&self.backups[place], &self.backups[after]);

        let numbers = old.info.sequence..new.info.sequence;
        // Even a missing unchanged backup matters, because a watch vouches only for the time since that one.
        let is_contiguous =
            new.info.sequence.get() - old.info.sequence.get() == (place - after) as u64;
        let reason = if is_contiguous {
            let failed = || (after..=place).any(|at| !self.backups[at].was_read(source));
            (after..=place)
                .find_map(unknown)
                .or_else(|| failed().then_some(Reason::Failed))
                .or((old.info.epoch != new.info.epoch).then_some(Reason::AgentDown))
        } else if self.unreadable.iter().any(|it| numbers.contains(it)) {
            Some(Reason::Unreadable)
        } else {
            Some(Reason::Pruned)
        };
        // Only the next reading vouches for this one, and an unchanged backup has the times of an earlier one.
        let next = &self.backups[first];
        let has_own_times = !next.info.is_unchanged() || next.is_derived;
        let watch =
            next.record(source).filter(|it| it.is_watched && has_own_times && reason.is_none());
        let (read, until) = (old.reading(source).time, new.reading(source).time);
        let from = watch.map_or(read, |it| next.log_time(it.same_until_ms).max(read));
        let until = until.max(from);
        Some(Gap {
            reason: reason.unwrap_or(Reason::NotWatched),
            from,
            until,
            before: place,
            after,
            is_assumed: next.is_derived && watch.is_some(),
        })
    }

    /// Returns the versions of the `wanted` items that first appear within a gap or at its end.
    pub fn other_versions(
        &self,
        gap: &Gap,
        wanted: &dyn Fn(&Item) -> bool,
    ) -> Vec<OtherVersion<'_>> {
        let mut found = Vec::new();
        for runs in self.version_runs().values() {
            let old = run_at(runs, gap.before).filter(|it| it.change != ItemChangeKind::Deleted);
            let later = runs.iter().rev().filter(|it| (gap.after..gap.before).contains(&it.first));
            let mut later = later.filter(|it| self.is_live(it) && wanted(it.item));
            let old = old.map(|it| it.item);
            let new = later.find(|it| old.is_none_or(|old| !old.same_value(it.item)));
            let new = new.filter(|it| it.item.kind != ItemKind::Directory);
            found.extend(new.map(|it| OtherVersion { old, new: it.item, place: it.first }));
        }
        found
    }
}
