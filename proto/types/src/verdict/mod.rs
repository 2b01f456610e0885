//! Decides whether a cluster is protected. `docs/status.md` has the definition.

mod reasons;
#[cfg(test)]
mod tests;

use serde::Serialize;

pub use self::reasons::{Reason, kind};
use crate::{LogTime, Sequence, Severity};

/// The maximum age of a source's backup if no policy sets an RPO.
pub const DEFAULT_RPO_MS: u64 = 24 * 60 * 60 * 1000;

/// The findings that stay open until an emptied source has content again. Their subject is the
/// source.
pub const EMPTIED_FINDINGS: [&str; 2] = ["source-emptied", "source-files-emptied"];

/// The findings that report a deletion within a source. They do not affect the verdict while their
/// held backup can be restored.
pub const DELETION_FINDINGS: [&str; 2] = ["source-mass-deletion", "source-part-emptied"];

/// The finding that repeats the reason of the same name. It is no input, because it lags behind.
const RPO_MISSED_FINDING: &str = "rpo-missed";

/// Everything about a cluster that its verdict depends on, except for its backups.
#[derive(Debug, Clone, Default)]
pub struct ClusterFacts<'a> {
    pub name: &'a str,
    pub registered: LogTime,
    pub is_revoked: bool,
    /// Whether its agent has committed nothing since a recovery or a revocation.
    pub awaits_agent: bool,
    /// Whether `backup now --cluster` works for this cluster.
    pub runs_tasks: bool,
    /// The RPO that its policies set.
    pub rpo_ms: Option<u64>,
    /// The records of its sources. A source without one is evaluated from the backups alone.
    pub sources: Vec<SourceFacts<'a>>,
    /// Its own open findings.
    pub findings: Vec<FindingFacts<'a>>,
    /// The kinds of the critical findings of the fleet and its coordinators. Their text is no input,
    /// because it can name clusters that the user may not see.
    pub fleet_findings: &'a [&'a str],
    pub status_only: StatusOnlyFacts,
    /// Whether a drill by its agent failed, and no drill has passed since.
    pub has_failed_drill: bool,
    pub is_drill_overdue: bool,
}

/// The facts whose reasons never page, because a finding already warns of each. Metrics and
/// notifications pass the default: installed alert rules treat any new reason as critical.
#[derive(Debug, Clone, Copy, Default)]
pub struct StatusOnlyFacts {
    /// Whether the coordinators failed to confirm that its last good backup is in the bucket.
    pub is_unchecked: bool,
    /// For how long its agent has been silent, or 0 if the agent runs.
    pub agent_stopped_ms: u64,
    /// Whether all copies of its backups are inside it, and no user has accepted that.
    pub lacks_outside_copy: bool,
}

/// The coordinators' record of one source.
#[derive(Debug, Clone, Copy)]
pub struct SourceFacts<'a> {
    pub name: &'a str,
    /// When the source was last read completely or, if it never was, when it was added. Later
    /// backups only reuse its data.
    pub since: LogTime,
    pub is_backed_up: bool,
    /// Whether a user has cleared a critical finding of the source since it was last read.
    pub is_failing: bool,
}

/// An open finding of the cluster.
#[derive(Debug, Clone, Copy)]
pub struct FindingFacts<'a> {
    pub kind: &'a str,
    pub subject: &'a str,
    pub severity: Severity,
    /// The newest backup that it holds.
    pub held: Option<Sequence>,
}

/// A backup of the cluster.
#[derive(Debug, Clone)]
pub struct BackupFacts<'a> {
    pub sequence: Sequence,
    pub committed: LogTime,
    pub is_empty: bool,
    /// Its sources, each with whether it is complete.
    pub sources: Vec<(&'a str, bool)>,
}

/// Whether a cluster is protected, and why not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Verdict {
    pub protected: bool,
    /// Worst first. Empty if the cluster is protected.
    pub reasons: Vec<Reason>,
}

impl Verdict {
    /// Returns whether it has a reason of one of these [kinds](kind).
    pub fn has_any(&self, kinds: &[&str]) -> bool {
        self.reasons.iter().any(|reason| kinds.contains(&reason.kind.as_str()))
    }
}

/// The age of a source's last good backup: complete, not emptied, and not known to be damaged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceFreshness {
    /// Empty if the cluster has no backup.
    pub source: String,
    pub last_good: Option<LogTime>,
    /// The time from which the RPO counts: `last_good`, or when the source or cluster was added.
    pub since: LogTime,
    pub age_ms: u64,
    /// Whether the age exceeds an RPO that a policy sets.
    pub is_rpo_missed: bool,
}

/// The result of [`evaluate`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evaluation {
    pub verdict: Verdict,
    /// The sources of the newest backup.
    pub sources: Vec<SourceFreshness>,
}

/// Computes the verdict of a cluster at the time `now`.
///
/// `backups` are newest first, and are read only until every source has a good one. `is_damaged`
/// returns whether a backup is known to be damaged or unreadable, and is called only if that matters.
pub fn evaluate<'a>(
    cluster: &ClusterFacts<'_>,
    backups: impl Iterator<Item = BackupFacts<'a>>,
    is_damaged: impl Fn(Sequence) -> bool,
    now: LogTime,
) -> Evaluation {
    let mut backups = backups.peekable();
    let newest = backups.peek().cloned();
    let names = newest.iter().flat_map(|backup| &backup.sources).map(|(name, _)| *name);
    let mut names: Vec<&str> = names.collect();
    if names.is_empty() {
        names.push("");
    }
    let last_good = last_good_backups(cluster, &names, backups, &is_damaged);
    let sources = names.iter().zip(last_good).map(|(name, at)| cluster.freshness(name, at, now));
    let sources: Vec<SourceFreshness> = sources.collect();
    let reasons = reasons::list(cluster, newest.as_ref(), &is_damaged, &sources);
    Evaluation { verdict: Verdict { protected: reasons.is_empty(), reasons }, sources }
}

/// Returns the commit time of each source's newest good backup.
fn last_good_backups<'a>(
    cluster: &ClusterFacts<'_>,
    names: &[&str],
    mut backups: impl Iterator<Item = BackupFacts<'a>>,
    is_damaged: impl Fn(Sequence) -> bool,
) -> Vec<Option<LogTime>> {
    let mut found = vec![None; names.len()];
    let mut wanted: Vec<usize> = (0..names.len()).collect();
    wanted.retain(|at| cluster.source(names[*at]).is_none_or(|source| source.is_backed_up));
    while !wanted.is_empty()
        && let Some(backup) = backups.next()
    {
        let covers = |at: &usize| {
            backup.sources.contains(&(names[*at], true))
                && cluster.last_before_emptied(names[*at]).is_none_or(|it| backup.sequence <= it)
        };
        if !backup.is_empty && wanted.iter().any(covers) && !is_damaged(backup.sequence) {
            for at in wanted.extract_if(.., |at| covers(at)) {
                found[at] = Some(backup.committed);
            }
        }
    }
    found
}

impl FindingFacts<'_> {
    fn is_emptied_source(&self) -> bool {
        EMPTIED_FINDINGS.contains(&self.kind)
    }

    /// Returns whether it reports missing data. Once the items match the backup, an agent lowers the severity
    /// but keeps the hold. A new key lineage holds a backup although nothing is missing.
    fn is_loss(&self) -> bool {
        self.held.is_some()
            && self.severity != Severity::Info
            && self.kind != crate::shared_finding_kinds::KEY_LINEAGE_BEGUN.name
    }

    fn is_critical(&self) -> bool {
        self.severity == Severity::Critical && self.kind != RPO_MISSED_FINDING
    }
}

impl ClusterFacts<'_> {
    fn source(&self, name: &str) -> Option<&SourceFacts<'_>> {
        self.sources.iter().find(|source| source.name == name)
    }

    /// Returns the last backup before a source was emptied, while the loss is neither repaired nor
    /// accepted.
    fn last_before_emptied(&self, source: &str) -> Option<Sequence> {
        let findings = self.findings.iter().filter(|it| it.subject == source);
        findings.filter(|it| it.is_emptied_source()).filter_map(|it| it.held).max()
    }

    fn freshness(&self, name: &str, committed: Option<LogTime>, now: LogTime) -> SourceFreshness {
        let record = self.source(name);
        // A backup that reuses the source's earlier data does not make that data newer.
        let last_good = committed.map(|at| record.map_or(at, |record| at.min(record.since)));
        let added = record.filter(|it| !it.is_backed_up).map_or(self.registered, |it| it.since);
        let since = last_good.unwrap_or(added);
        let age_ms = now.millis_since(since);
        let is_rpo_missed = self.rpo_ms.is_some_and(|rpo_ms| age_ms > rpo_ms);
        SourceFreshness { source: name.to_owned(), last_good, since, age_ms, is_rpo_missed }
    }
}
