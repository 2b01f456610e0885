//! Reduces a cluster's verdict and warnings to its most serious problem.

use proto_types::LogTime;

use super::ClusterStatusView;
use crate::fleet::findings::FindingView;
use crate::fleet::verdict::kind;

/// A cluster's most serious problem. The variants are ordered worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterHealth {
    NoBackup,
    RpoMissed,
    /// The newest backup is empty or damaged, or a source was emptied or overwritten.
    DataMissing,
    /// A critical finding is open, or the cluster is unprotected for a reason without a variant.
    CriticalFinding,
    /// The cluster has no RPO, and no complete backup from the last 24 hours.
    Outdated,
    /// The cluster is protected, as in the next two variants.
    AgentOffline,
    WarningFinding,
    Protected,
    Revoked,
}

impl ClusterStatusView {
    /// Classifies the verdict, given the cluster's own open findings. The verdict already accounts
    /// for the time.
    pub fn health(&self, findings: &[&FindingView], _now: LogTime) -> ClusterHealth {
        let is_late = self.verdict.has_any(&[kind::RPO_MISSED]);
        let is_only_late = self.verdict.reasons.iter().all(|it| it.kind == kind::RPO_MISSED);
        let checks = [
            (self.cluster.revoked, ClusterHealth::Revoked),
            (self.verdict.has_any(&[kind::NO_BACKUP]), ClusterHealth::NoBackup),
            (is_late && self.cluster.rpo_ms().is_some(), ClusterHealth::RpoMissed),
            (self.has_lost_data(), ClusterHealth::DataMissing),
            (is_late && is_only_late, ClusterHealth::Outdated),
            (!self.verdict.protected, ClusterHealth::CriticalFinding),
            (self.cluster.agent_has_stopped(), ClusterHealth::AgentOffline),
            (findings.iter().any(|it| it.severity == "warning"), ClusterHealth::WarningFinding),
        ];
        checks.into_iter().find(|(applies, _)| *applies).map_or(ClusterHealth::Protected, |it| it.1)
    }

    /// Returns whether the newest backup is empty or damaged, or follows a loss.
    pub(super) fn has_lost_data(&self) -> bool {
        let kinds =
            [kind::SOURCE_EMPTIED, kind::DATA_LOSS, kind::BACKUP_DAMAGED, kind::BACKUP_EMPTY];
        self.verdict.has_any(&kinds)
    }
}
