//! Tests for each line of the definition of "protected".

use std::cell::Cell;

use super::*;

const HOUR_MS: u64 = 3_600_000;

fn hour(number: u64) -> LogTime {
    LogTime::from_millis(number * HOUR_MS)
}

/// A cluster with the sources `files` and `vault`, an RPO of two hours, and backups 1 to 100, each
/// taken at the hour of its number.
struct Case {
    cluster: ClusterFacts<'static>,
    /// Newest first.
    backups: Vec<BackupFacts<'static>>,
    damaged: Vec<u64>,
    now: LogTime,
}

impl Case {
    fn new() -> Self {
        let source =
            |name| SourceFacts { name, since: hour(100), is_backed_up: true, is_failing: false };
        let cluster = ClusterFacts {
            name: "harbour",
            rpo_ms: Some(2 * HOUR_MS),
            sources: vec![source("files"), source("vault")],
            ..ClusterFacts::default()
        };
        let backups = (1..=100).rev().map(|number| BackupFacts {
            sequence: Sequence::new(number),
            committed: hour(number),
            is_empty: false,
            sources: vec![("files", true), ("vault", true)],
        });
        Self { cluster, backups: backups.collect(), damaged: Vec::new(), now: hour(100) }
    }

    fn raise(&mut self, kind: &'static str, severity: Severity, held: Option<u64>) {
        let held = held.map(Sequence::new);
        self.cluster.findings.push(FindingFacts { kind, subject: "vault", severity, held });
    }

    fn evaluate(&self) -> Evaluation {
        let is_damaged = |sequence: Sequence| self.damaged.contains(&sequence.get());
        evaluate(&self.cluster, self.backups.iter().cloned(), is_damaged, self.now)
    }
}

/// Asserts the reasons, as `KIND` or `KIND:SOURCE`, after `change` is applied to a healthy cluster.
#[track_caller]
fn assert_reasons(expected: &str, change: impl FnOnce(&mut Case)) {
    let mut case = Case::new();
    change(&mut case);
    let Verdict { protected, reasons } = case.evaluate().verdict;
    let name = |reason: &Reason| match &reason.source {
        Some(source) => format!("{}:{source}", reason.kind),
        None => reason.kind.clone(),
    };
    assert_eq!(reasons.iter().map(name).collect::<Vec<_>>().join(" "), expected);
    assert_eq!(protected, expected.is_empty());
    assert!(reasons.iter().all(|reason| reason.help.contains("`strongroom ")), "{reasons:?}");
}

#[test]
fn every_source_needs_a_backup_within_the_rpo() {
    let both = "rpo-missed:files rpo-missed:vault";
    assert_reasons("", |case| case.now = hour(102));
    assert_reasons(both, |case| case.now = LogTime::from_millis(102 * HOUR_MS + 1));
    assert_reasons("", |case| (case.cluster.rpo_ms, case.now) = (None, hour(124)));
    assert_reasons(both, |case| (case.cluster.rpo_ms, case.now) = (None, hour(125)));
    // The newer backups reused the snapshot of Vault.
    assert_reasons("rpo-missed:vault", |case| case.cluster.sources[1].since = hour(97));
    assert_reasons("no-backup", |case| case.backups.clear());
    assert_reasons("no-backup", |case| case.backups[0].sources.clear());
    assert_reasons("revoked", |case| case.cluster.is_revoked = true);
}

#[test]
fn damaged_and_empty_backups_do_not_count() {
    assert_reasons("", |case| case.damaged = vec![99]);
    assert_reasons("backup-damaged", |case| case.damaged = vec![100]);
    assert_reasons("backup-damaged rpo-missed:files rpo-missed:vault", |case| {
        case.damaged = vec![98, 99, 100];
    });
    assert_reasons("backup-damaged no-backup:files no-backup:vault", |case| {
        case.damaged = (1..=100).collect();
    });
    assert_reasons("backup-empty rpo-missed:files rpo-missed:vault", |case| {
        case.backups[..3].iter_mut().for_each(|backup| backup.is_empty = true);
    });
    assert_reasons("backup-unchecked", |case| case.cluster.status_only.is_unchecked = true);
}

#[test]
fn protection_needs_an_agent_and_an_outside_copy() {
    assert_reasons("", |case| case.cluster.status_only.agent_stopped_ms = HOUR_MS - 1);
    assert_reasons("agent-stopped", |case| case.cluster.status_only.agent_stopped_ms = HOUR_MS);
    assert_reasons("revoked", |case| {
        (case.cluster.is_revoked, case.cluster.status_only.agent_stopped_ms) = (true, HOUR_MS);
    });
    assert_reasons("no-outside-copy", |case| case.cluster.status_only.lacks_outside_copy = true);
    // Metrics and notifications have only the findings.
    for kind in ["agent-offline", "backups-inside-cluster"] {
        assert_reasons("", |case| case.raise(kind, Severity::Warning, None));
    }
}

#[test]
fn a_loss_stops_the_clock_of_the_emptied_source() {
    let emptied =
        |held| move |case: &mut Case| case.raise("source-emptied", Severity::Warning, held);
    assert_reasons("source-emptied:vault", emptied(Some(99)));
    assert_reasons("source-emptied:vault rpo-missed:vault", emptied(Some(97)));
    assert_reasons("data-loss:vault", |case| {
        case.raise("source-mass-overwrite", Severity::Warning, Some(97));
    });
    assert_reasons("", |case| case.raise("source-mass-overwrite", Severity::Info, Some(97)));
}

#[test]
fn a_failing_source_needs_no_finding() {
    assert_reasons("source-failing:vault", |case| case.backups[0].sources[1].1 = false);
    assert_reasons("source-failing:vault", |case| case.cluster.sources[1].is_failing = true);
    assert_reasons("critical-finding:vault", |case| {
        case.backups[0].sources[1].1 = false;
        case.raise("source-out-of-reach", Severity::Critical, None);
    });
}

#[test]
fn critical_findings_and_drills_count() {
    assert_reasons("", |case| case.raise("source-pattern-unmatched", Severity::Warning, None));
    assert_reasons("", |case| case.raise("rpo-missed", Severity::Critical, None));
    assert_reasons("critical-finding", |case| case.cluster.fleet_findings = &["disk-full"]);
    assert_reasons("drill-failed", |case| case.cluster.has_failed_drill = true);
    assert_reasons("drill-overdue", |case| case.cluster.is_drill_overdue = true);
}

#[test]
fn a_new_source_has_one_rpo_until_it_is_late() {
    let mut case = Case::new();
    case.backups[0].sources[1].1 = false;
    case.cluster.sources[1].is_backed_up = false;
    for (now, is_rpo_missed) in [(102, false), (103, true)] {
        case.now = hour(now);
        let Evaluation { verdict, sources } = case.evaluate();
        assert_eq!((sources[1].last_good, sources[1].is_rpo_missed), (None, is_rpo_missed));
        assert!(verdict.has_any(&[kind::NO_BACKUP]), "{verdict:?}");
    }
}

#[test]
fn the_cost_does_not_depend_on_older_backups() {
    let mut case = Case::new();
    for (failed, expected) in [(0, (1, 2)), (50, (51, 3))] {
        case.backups[..failed].iter_mut().for_each(|backup| backup.sources[1].1 = false);
        let (read, checked) = (Cell::new(0), Cell::new(0));
        let backups = case.backups.iter().cloned().inspect(|_| read.set(read.get() + 1));
        let is_damaged = |_| {
            checked.set(checked.get() + 1);
            false
        };
        evaluate(&case.cluster, backups, is_damaged, case.now);
        assert_eq!((read.get(), checked.get()), expected);
    }
}
