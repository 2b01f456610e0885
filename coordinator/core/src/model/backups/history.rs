//! State rows that show how well a cluster has been protected: when each source was last backed up,
//! the longest gaps between backups, and the drills. They outlive the backups that retention prunes.

use std::collections::BTreeMap;

use proto_types::{DrillDepth, DrillResult, Level, LogTime, Sequence};

use crate::levels::POLICY_DRILL_LEVEL;
use crate::limits::{BACKUP_GAPS_MAX, DRILLS_MAX};
use crate::model::policy::CronSchedule;

/// When the sources of a cluster were backed up completely.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BackupCoverage {
    /// Gaps before this time were not recorded. Zero before the first backup.
    pub known_since: LogTime,
    /// The sources of the newest backup. Before the first backup, one source with an empty name.
    pub sources: BTreeMap<String, SourceCoverage>,
    /// The gaps that are longer than every later one, oldest first. The longest gap since any time
    /// is therefore the first that ended after it.
    pub gaps: Vec<BackupGap>,
}

/// The start of a source's open gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceCoverage {
    /// Log time of the source's last complete backup or, if it has none, of its addition.
    pub since: LogTime,
    /// Whether the source has a complete backup.
    pub is_backed_up: bool,
    /// Whether a user has cleared a critical finding of the source since its last complete backup.
    pub is_failing: bool,
}

impl SourceCoverage {
    pub(crate) const fn new(since: LogTime, is_backed_up: bool) -> Self {
        Self { since, is_backed_up, is_failing: false }
    }
}

/// A time during which a source had no new complete backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupGap {
    pub source: String,
    pub duration_ms: u64,
    /// `None` if the gap is still open.
    pub ended: Option<LogTime>,
}

impl BackupCoverage {
    /// Records a backup with these sources, each with whether it was read completely.
    pub(crate) fn record<'a>(
        &mut self,
        now: LogTime,
        sources: impl Iterator<Item = (&'a str, bool)>,
    ) {
        let mut before = std::mem::take(&mut self.sources);
        // A cluster is protected from its first backup on, however long after its registration.
        if before.remove("").is_some() {
            self.known_since = now;
        }
        for (source, is_complete) in sources {
            let added = SourceCoverage::new(now, is_complete);
            let open = if is_complete { None } else { before.remove(source) };
            self.sources.insert(source.to_owned(), open.unwrap_or(added));
        }
        // The remaining sources were backed up or removed.
        for (source, open) in before {
            let duration_ms = now.millis_since(open.since);
            self.add_gap(BackupGap { source, duration_ms, ended: Some(now) });
        }
    }

    pub(crate) fn add_gap(&mut self, gap: BackupGap) {
        self.gaps.retain(|earlier| earlier.duration_ms > gap.duration_ms);
        self.gaps.push(gap);
        if self.gaps.len() > BACKUP_GAPS_MAX {
            // Merge the two most similar neighbors. The result may overstate a gap, but hides none.
            let difference =
                |at: &usize| self.gaps[at - 1].duration_ms - self.gaps[*at].duration_ms;
            let at = (1..self.gaps.len()).min_by_key(difference).unwrap_or(1);
            self.gaps[at - 1].ended = self.gaps.remove(at).ended;
        }
    }

    /// Returns the longest gap that is open or ended at or after `since`.
    pub fn longest_gap(&self, since: LogTime, now: LogTime) -> Option<BackupGap> {
        let open = self.sources.iter().map(|(source, open)| BackupGap {
            source: source.clone(),
            duration_ms: now.millis_since(open.since),
            ended: None,
        });
        let ended = self.gaps.iter().find(|gap| gap.ended >= Some(since)).cloned();
        ended.into_iter().chain(open).max_by_key(|gap| gap.duration_ms)
    }
}

/// The signed result of a drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drill {
    pub result: DrillResult,
    /// Log time of the record.
    pub recorded: LogTime,
    /// The user who ran the drill, or empty for the cluster's agent.
    pub user: String,
    /// The user's certificate (DER), or the cluster's public signing key.
    pub signer: Vec<u8>,
    pub signature: Vec<u8>,
    /// Whether the drill was asked to check a backup that was not the newest. Recorded from feature
    /// level 9 on.
    pub is_of_old_backup: bool,
}

impl Drill {
    /// Returns whether the drill satisfies a policy's `drill` setting. A user's drill checks only
    /// Kubernetes objects, and a drill of an old backup says nothing about the current ones, so
    /// those are supplementary.
    pub fn counts_for_policy(&self) -> bool {
        self.user.is_empty() && !self.is_of_old_backup
    }
}

/// The recent drills of a cluster, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DrillHistory(pub Vec<Drill>);

impl DrillHistory {
    /// Returns the most recent drill that counts for the policy.
    pub fn last_for_policy(&self) -> Option<&Drill> {
        self.0.iter().rfind(|drill| drill.counts_for_policy())
    }

    /// Returns the most recent drill that counts for the policy and passed.
    pub fn last_passed(&self) -> Option<&Drill> {
        self.0.iter().rfind(|drill| drill.counts_for_policy() && drill.result.has_passed())
    }

    /// Returns the most recent drill that does not count for the policy.
    pub fn last_supplementary(&self) -> Option<&Drill> {
        self.0.iter().rfind(|drill| !drill.counts_for_policy())
    }

    /// Returns the series in which failures and kept backups are tracked: all drills, and the
    /// policy's drills alone, so that a supplementary drill never takes the place of one of those.
    fn series(&self, level: Level) -> impl Iterator<Item = DrillSeries<'_>> {
        let select = |policy_only: bool| {
            let drills = self.0.iter().enumerate();
            let drills = drills.filter(|(_, drill)| !policy_only || drill.counts_for_policy());
            DrillSeries(drills.map(|(at, drill)| (at, &drill.result)).collect())
        };
        std::iter::once(select(false)).chain((level >= POLICY_DRILL_LEVEL).then(|| select(true)))
    }

    /// Returns whether a failure is unresolved, among the restores or among the agent's drills.
    pub(crate) fn has_unresolved_failure(&self, is_restore: bool, level: Level) -> bool {
        self.series(level).any(|series| series.unresolved_failure(is_restore).is_some())
    }

    /// Returns the backups that retention keeps.
    pub(crate) fn kept_backups(&self, level: Level) -> impl Iterator<Item = Sequence> {
        let kept = self.series(level).flat_map(|series| series.kept().collect::<Vec<_>>());
        kept.map(|at| self.0[at].result.sequence)
    }

    /// Adds a drill. At the limit, drops the oldest record that retention, scheduling and
    /// the finding do not use.
    pub(crate) fn add(&mut self, drill: Drill, level: Level) {
        self.0.push(drill);
        if self.0.len() > DRILLS_MAX {
            let needed: Vec<usize> = self.series(level).flat_map(|it| it.needed()).collect();
            self.0.remove((0..DRILLS_MAX).find(|at| !needed.contains(at)).unwrap_or(0));
        }
    }
}

/// A selection of drill results, oldest first, each with its position in the [`DrillHistory`].
struct DrillSeries<'a>(Vec<(usize, &'a DrillResult)>);

impl DrillSeries<'_> {
    /// Returns the position of the most recent failure that no later drill has resolved. Only a pass
    /// that is at least as thorough, of the same or a newer backup, resolves a failure.
    fn unresolved_failure(&self, is_restore: bool) -> Option<usize> {
        let results =
            || self.0.iter().filter(|(_, it)| (it.depth == DrillDepth::Restore) == is_restore);
        let unresolved = results().rfind(|(at, failed)| {
            !results().any(|(position, later)| {
                position >= at
                    && later.has_passed()
                    && later.sequence >= failed.sequence
                    && later.depth >= failed.depth
            })
        });
        unresolved.map(|(at, _)| *at)
    }

    /// Returns, for each depth, the position of the pass of the newest backup that was at least that
    /// thorough.
    fn kept(&self) -> impl Iterator<Item = usize> {
        DrillDepth::ALL.into_iter().filter_map(|depth| {
            let passed = self.0.iter().filter(|(_, it)| it.has_passed() && it.depth >= depth);
            passed.max_by_key(|(_, result)| result.sequence).map(|(at, _)| *at)
        })
    }

    /// Returns the positions of the records that must stay in the history.
    fn needed(&self) -> Vec<usize> {
        let last_passed = self.0.iter().rfind(|(_, it)| it.has_passed()).map(|(at, _)| *at);
        let failed = [false, true].into_iter().filter_map(|it| self.unresolved_failure(it));
        self.kept().chain(last_passed).chain(failed).collect()
    }
}

/// The schedules that an agent reports to be following.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AgentSchedules {
    /// The schedule in its own config.
    pub own: Option<CronSchedule>,
    /// The schedules from policies, sorted.
    pub central: Vec<CronSchedule>,
}
