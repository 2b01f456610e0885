//! Evaluates retention rules to determine which backups of a cluster are kept, and why.
//!
//! The result depends only on the backups' commit times and statuses. The current time is not an
//! input, so an offline cluster does not lose backups.

use std::collections::BTreeSet;

use proto_types::LogTime;

use crate::model::{
    BackupRow, Completeness, PolicyTimeZone, ReadPurpose, RetentionRule, RetentionRuleSet,
    SourceStatus,
};

/// The properties of a backup that the rules evaluate.
#[derive(Debug, Clone, Copy)]
pub struct RetentionCandidate<'a> {
    /// Log time of the commit.
    pub committed: LogTime,
    /// The status of each source.
    pub source_statuses: &'a [SourceStatus],
    /// Whether a task or a policy's schedule asked for the backup.
    pub is_requested: bool,
}

impl<'a> From<&'a BackupRow> for RetentionCandidate<'a> {
    fn from(backup: &'a BackupRow) -> Self {
        Self {
            committed: backup.committed,
            source_statuses: &backup.source_statuses,
            is_requested: backup.is_requested,
        }
    }
}

/// A reason to keep a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepReason<'a> {
    /// It is the newest backup.
    Newest,
    /// It is the newest backup in which this source is complete.
    LastComplete(&'a str),
    /// It is the newest backup in which all sources are complete, although each source is complete
    /// in some newer backup.
    LastWhole,
    /// This rule selects it.
    Rule(RetentionRule),
    /// It is the oldest of the best backups, and this rule has unused slots.
    Oldest(RetentionRule),
    /// It is held until this time.
    Held(LogTime),
    /// Its agent's hold has expired, but the agent has not reported since.
    Unrenewed,
    /// An open finding of this kind holds it.
    Finding(&'a str),
    /// It is the largest recent backup of a cluster that has shrunk.
    BeforeShrinking,
    /// It is the newest backup that passed a drill.
    Drilled,
    /// It is being read.
    Read(ReadPurpose),
    /// The rules would select it in place of a backup that has missing bundles.
    Substitute,
    /// The rules would select it if backups were dated by their agent's clock, which was ahead of
    /// log time.
    AgentTime,
    /// Every backup of the cluster has missing bundles.
    NoneWhole,
    /// A pending or recently withdrawn change would keep it.
    Awaited,
    /// No policy sets `keep` for its cluster.
    NoPolicy,
    /// Time is frozen.
    Frozen,
    /// The fleet was restored from a snapshot, and the `restored` finding is still open.
    Restored,
}

/// The overall status of a backup, which is the worst status of its sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BackupGrade {
    Failed,
    Incomplete,
    Complete,
}

impl BackupGrade {
    pub(super) fn of(source_statuses: &[SourceStatus]) -> Self {
        let grades = source_statuses.iter().map(|status| match status.state {
            Completeness::Complete => Self::Complete,
            Completeness::Incomplete { .. } => Self::Incomplete,
            Completeness::Failed { .. } => Self::Failed,
        });
        grades.min().unwrap_or(Self::Incomplete)
    }
}

/// Calls `note` with a backup's index for each reason to keep that backup. `backups` must belong to
/// one cluster, oldest first.
pub fn evaluate_rules<'a>(
    backups: &[RetentionCandidate<'a>],
    keep: RetentionRuleSet,
    zone: &PolicyTimeZone,
    note: &mut dyn FnMut(usize, KeepReason<'a>),
) {
    let Some(newest) = backups.last() else { return };
    let newest_first = || backups.iter().enumerate().rev();
    note(backups.len() - 1, KeepReason::Newest);
    let mut sources = BTreeSet::new();
    for (at, backup) in newest_first() {
        for status in
            backup.source_statuses.iter().filter(|status| status.state == Completeness::Complete)
        {
            if sources.insert(&status.source) {
                note(at, KeepReason::LastComplete(&status.source));
            }
        }
    }
    // Newer backups may each have a different complete source, while only this one has them all.
    let whole = newest_first()
        .find(|(_, backup)| BackupGrade::of(backup.source_statuses) == BackupGrade::Complete);
    let is_passed = |(at, backup): &(usize, &RetentionCandidate<'_>)| {
        let is_complete = |status: &SourceStatus| status.state == Completeness::Complete;
        let later = || {
            backups[at + 1..]
                .iter()
                .flat_map(|backup| backup.source_statuses)
                .filter(|p| is_complete(p))
        };
        backup
            .source_statuses
            .iter()
            .all(|status| later().any(|other| other.source == status.source))
    };
    if let Some((at, _)) = whole.filter(is_passed) {
        note(at, KeepReason::LastWhole);
    }
    // Requested backups are kept in addition, so that they cannot displace the agent's own.
    let (last, mut own) = (keep.get(RetentionRule::Last), 0);
    for (position, (at, backup)) in (0..).zip(newest_first()) {
        if own == last {
            break;
        }
        if position < last || !backup.is_requested {
            note(at, KeepReason::Rule(RetentionRule::Last));
        }
        own += u64::from(!backup.is_requested);
    }
    let within_ms = keep.get(RetentionRule::Within).saturating_mul(1000);
    let is_within = |(_, backup): &(usize, &RetentionCandidate<'_>)| {
        within_ms > 0 && newest.committed.millis_since(backup.committed) <= within_ms
    };
    for (at, _) in newest_first().take_while(is_within) {
        note(at, KeepReason::Rule(RetentionRule::Within));
    }
    let grade = |at: &usize| BackupGrade::of(backups[*at].source_statuses);
    let mut with_places = None;
    for rule in RetentionRule::CALENDAR {
        let (mut places, mut end) = (keep.get(rule), backups.len());
        while places > 0 && end > 0 {
            let period = |backup: &RetentionCandidate<'_>| zone.period(rule, backup.committed);
            let this = period(&backups[end - 1]);
            let begin = backups[..end].iter().rposition(|p| period(p) != this).map_or(0, |n| n + 1);
            // If several backups have the best status, `max_by_key` returns the newest.
            note((begin..end).max_by_key(grade).unwrap_or(begin), KeepReason::Rule(rule));
            (places, end) = (places - 1, begin);
        }
        with_places = (places > 0).then_some(rule).or(with_places);
    }
    if let Some(rule) = with_places {
        note((0..backups.len()).rev().max_by_key(grade).unwrap_or(0), KeepReason::Oldest(rule));
    }
}
