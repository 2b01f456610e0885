//! The reasons why a cluster is not protected, each with its message and fix.
//!
//! Messages contain no ages, so a verdict changes only when the cluster's condition does.

use serde::Serialize;

use super::{
    BackupFacts, ClusterFacts, DEFAULT_RPO_MS, DELETION_FINDINGS, FindingFacts, SourceFreshness,
};
use crate::{BackupId, Sequence};

/// The stable names of the reasons, worst first. Newer coordinators may add more.
pub mod kind {
    /// The cluster's agent is revoked.
    pub const REVOKED: &str = "revoked";
    /// A source has lost all or most of its content.
    pub const SOURCE_EMPTIED: &str = "source-emptied";
    /// A source was overwritten, removed or lost a key, or the backup from before a deletion is
    /// damaged.
    pub const DATA_LOSS: &str = "data-loss";
    /// The newest backup is damaged or unreadable.
    pub const BACKUP_DAMAGED: &str = "backup-damaged";
    /// The newest backup has no content.
    pub const BACKUP_EMPTY: &str = "backup-empty";
    /// The cluster or a source has no good backup at all.
    pub const NO_BACKUP: &str = "no-backup";
    /// A source's last good backup is older than the RPO, or than 24 hours without one.
    pub const RPO_MISSED: &str = "rpo-missed";
    /// The agent has committed nothing since the fleet was recovered.
    pub const NOT_RESUMED: &str = "not-resumed";
    /// The latest attempt to back up a source did not succeed.
    pub const SOURCE_FAILING: &str = "source-failing";
    /// The cluster, a coordinator or the fleet has a critical finding.
    pub const CRITICAL_FINDING: &str = "critical-finding";
    /// The bucket could not be checked for the last good backup.
    pub const BACKUP_UNCHECKED: &str = "backup-unchecked";
    /// A drill by the agent failed, and none has passed since.
    pub const DRILL_FAILED: &str = "drill-failed";
    /// The policy's drill is overdue.
    pub const DRILL_OVERDUE: &str = "drill-overdue";
    /// The agent has been silent for an hour.
    pub const AGENT_STOPPED: &str = "agent-stopped";
    /// The only copies of the backups are inside the cluster.
    pub const NO_OUTSIDE_COPY: &str = "no-outside-copy";
}

/// The silence after which a stopped agent leaves its cluster unprotected.
const AGENT_STOPPED_MS: u64 = 3_600_000;

/// An agent makes its first backup when it starts, so the user has nothing to request.
const FIRST_BACKUP_HELP: &str = "wait for the agent's first backup; if it does not appear, check \
                                 the agent with `strongroom cluster list`, and read its log";

/// One reason why a cluster is not protected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Reason {
    /// One of the names in [`kind`].
    pub kind: String,
    pub message: String,
    /// Suggested fix, including the command to run.
    pub help: String,
    /// The source that it concerns.
    pub source: Option<String>,
    /// The kind of the finding that has the details.
    pub finding: Option<String>,
}

impl Reason {
    fn new(kind: &str, message: impl Into<String>, help: impl Into<String>) -> Self {
        let (kind, message, help) = (kind.to_owned(), message.into(), help.into());
        Self { kind, message, help, source: None, finding: None }
    }

    fn of_source(self, source: &str) -> Self {
        Self { source: Some(source.to_owned()), ..self }
    }

    fn of_finding(self, kind: &str) -> Self {
        Self { finding: Some(kind.to_owned()), ..self }
    }

    /// Returns the kind in a few words, for tables and headlines.
    pub fn label(&self) -> String {
        match self.kind.as_str() {
            kind::RPO_MISSED => "backup too old".to_owned(),
            kind::NO_OUTSIDE_COPY => "backed up, but only inside this cluster".to_owned(),
            kind => kind.replace('-', " "),
        }
    }
}

/// Returns all reasons that apply, in the order of [`kind`].
pub(super) fn list(
    cluster: &ClusterFacts<'_>,
    newest: Option<&BackupFacts<'_>>,
    is_damaged: &dyn Fn(Sequence) -> bool,
    sources: &[SourceFreshness],
) -> Vec<Reason> {
    let name = cluster.name;
    let back_up = match cluster.runs_tasks {
        true => format!("run `strongroom backup now --cluster {name}`"),
        false => "run `strongroom backup now` where the agent runs".to_owned(),
    };
    let of_finding = |kind: &str, message: String, help: &str, finding: &FindingFacts<'_>| {
        let source = sources.iter().map(|it| &it.source).find(|it| *it == finding.subject);
        let source = source.filter(|it| !it.is_empty()).cloned();
        Reason { source, ..Reason::new(kind, message, help).of_finding(finding.kind) }
    };
    let mut reasons = Vec::new();

    if cluster.is_revoked {
        let help = format!("to resume them, run `strongroom cluster enroll {name} --again`");
        reasons.push(Reason::new(kind::REVOKED, "the agent is revoked, so backups stopped", help));
    }

    let restore = "run `strongroom finding list` for the backup to restore. Clear the finding \
                   after a restore, or to accept the loss";
    for finding in cluster.findings.iter().filter(|it| it.is_emptied_source()) {
        let message = format!("the source {} has lost all or most of its data", finding.subject);
        reasons.push(of_finding(kind::SOURCE_EMPTIED, message, restore, finding));
    }
    for finding in cluster.findings.iter().filter(|it| it.is_loss() && !it.is_emptied_source()) {
        let message = match finding.held.filter(|_| DELETION_FINDINGS.contains(&finding.kind)) {
            None => format!("the finding {} reports a loss of data", finding.kind),
            Some(held) if is_damaged(held) => {
                let held = BackupId::new(name, held);
                format!("{held}, the backup from before a deletion, is damaged or missing")
            }
            Some(_) => continue,
        };
        let reason = of_finding(kind::DATA_LOSS, message, restore, finding);
        if !reasons.contains(&reason) {
            reasons.push(reason);
        }
    }

    if let Some(BackupFacts { sequence, is_empty, .. }) = newest {
        let backup = BackupId::new(name, *sequence);
        if is_damaged(*sequence) {
            let message = format!("the newest backup, {backup}, is damaged or unreadable");
            let help = format!("{back_up} for a new full backup");
            reasons.push(Reason::new(kind::BACKUP_DAMAGED, message, help));
        }
        if *is_empty {
            let message = format!("the newest backup, {backup}, is empty");
            let help =
                format!("check that the sources are mounted and have content, then {back_up}");
            reasons.push(Reason::new(kind::BACKUP_EMPTY, message, help));
        }
    }

    let fix_source = format!(
        "find the cause with `strongroom cluster show {name}` or in the agent's log, fix it, then \
         {back_up}"
    );
    for SourceFreshness { source, .. } in sources.iter().filter(|it| it.last_good.is_none()) {
        reasons.push(match newest {
            None => Reason::new(kind::NO_BACKUP, "no backups yet", FIRST_BACKUP_HELP),
            Some(_) if source.is_empty() => {
                Reason::new(kind::NO_BACKUP, "no backup is complete", &fix_source)
            }
            Some(_) => {
                let message = format!("the source {source} has no usable backup");
                Reason::new(kind::NO_BACKUP, message, &fix_source).of_source(source)
            }
        });
    }
    let (limit_ms, period) = match cluster.rpo_ms {
        Some(rpo_ms) => (rpo_ms, "within the RPO"),
        None => (DEFAULT_RPO_MS, "from the last 24 hours"),
    };
    for late in sources.iter().filter(|it| it.last_good.is_some() && it.age_ms > limit_ms) {
        let message = format!("the source {} has no usable backup {period}", late.source);
        let help = format!(
            "{back_up}, and check the agent and its schedules with `strongroom cluster show {name}`"
        );
        reasons.push(Reason::new(kind::RPO_MISSED, message, help).of_source(&late.source));
    }

    if cluster.awaits_agent && !cluster.is_revoked {
        let message = "the agent has made no backup since a recovery or a revocation";
        let help = format!(
            "if the agent is running, {back_up}. If it was lost, run `strongroom cluster enroll \
             {name} --again`, and install it again"
        );
        reasons.push(Reason::new(kind::NOT_RESUMED, message, help));
    }

    let critical = || cluster.findings.iter().filter(|finding| finding.is_critical());
    for &(source, is_complete) in newest.iter().flat_map(|backup| &backup.sources) {
        let message = match cluster.source(source) {
            _ if critical().any(|finding| finding.subject == source) => continue,
            _ if !is_complete => format!("the source {source} is incomplete in the newest backup"),
            Some(record) if record.is_failing => format!(
                "the source {source} has not been backed up since a critical finding was cleared"
            ),
            _ => continue,
        };
        reasons.push(Reason::new(kind::SOURCE_FAILING, message, &fix_source).of_source(source));
    }

    let look_up = "run `strongroom finding list` for the details and the fix";
    for finding in critical() {
        let message = format!("the cluster has the critical finding {}", finding.kind);
        reasons.push(of_finding(kind::CRITICAL_FINDING, message, look_up, finding));
    }
    for finding in cluster.fleet_findings {
        let message = format!("the fleet has the critical finding {finding}");
        let help = format!("{look_up}. If you are limited to some clusters, ask an admin");
        reasons.push(Reason::new(kind::CRITICAL_FINDING, message, help).of_finding(finding));
    }

    if cluster.status_only.is_unchecked {
        let message = "the coordinators cannot confirm that the last backup is in the bucket";
        let help = "run `strongroom fleet bundles status` to check the bucket";
        reasons.push(Reason::new(kind::BACKUP_UNCHECKED, message, help));
    }

    let drill = || format!("run `strongroom drill --cluster {name}`, and fix what it reports");
    if cluster.has_failed_drill {
        let reason = Reason::new(kind::DRILL_FAILED, "the agent's last drill failed", drill());
        reasons.push(reason.of_finding(kind::DRILL_FAILED));
    }
    if cluster.is_drill_overdue {
        let reason = Reason::new(kind::DRILL_OVERDUE, "the policy's drill is overdue", drill());
        reasons.push(reason.of_finding(kind::DRILL_OVERDUE));
    }

    if cluster.status_only.agent_stopped_ms >= AGENT_STOPPED_MS && !cluster.is_revoked {
        let message = "the agent has been silent for over an hour, so changes are not backed up";
        let help = format!(
            "start the agent, or check its log and its connection to the coordinators. If the \
             cluster no longer exists, run `strongroom cluster revoke {name}`"
        );
        reasons.push(Reason::new(kind::AGENT_STOPPED, message, help).of_finding("agent-offline"));
    }
    if cluster.status_only.lacks_outside_copy {
        let message = "backed up, but only inside this cluster";
        let help = "set the Helm value bucket.url to a bucket outside the cluster, then run \
                    `strongroom fleet bundles --to bucket`";
        let reason = Reason::new(kind::NO_OUTSIDE_COPY, message, help);
        reasons.push(reason.of_finding("backups-inside-cluster"));
    }
    reasons
}
