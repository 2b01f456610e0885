//! Records a cleared finding's failure or gap in the cluster's backup coverage.

use std::sync::Arc;

use proto_types::verdict::EMPTIED_FINDINGS;
use proto_types::{LogTime, Severity};

use crate::levels::VERDICT_LEVEL;
use crate::model::{BackupGap, FindingKey, FindingScope};
use crate::state::State;

/// The findings with which an agent reports that it cannot back up any source.
const AGENT_FAILURES: [&str; 2] = ["backup-failing", "agent-disk-full"];

/// Updates the coverage before a finding is cleared. It records the time during which a source was
/// empty as a gap. If a user clears a failure, it marks the source as failing until its next complete
/// backup, because a failed attempt may have committed nothing.
pub(super) fn before_clearing(state: &mut State, key: &FindingKey, is_by_user: bool, now: LogTime) {
    let FindingScope::Cluster(id) = key.scope else { return };
    let (Some(cluster), Some(finding)) = (state.cluster(&id), state.findings.get(key)) else {
        return;
    };
    if state.level < VERDICT_LEVEL {
        return;
    }
    let (kind, held) = (key.kind.as_str(), state.held_by(key, finding).into_iter().max());
    let before = state.backup_coverage(cluster);
    let mut coverage = before.clone().into_owned();
    if let Some(last_good) = held.and_then(|sequence| state.backup(&id, sequence))
        && EMPTIED_FINDINGS.contains(&kind)
    {
        let duration_ms = now.millis_since(last_good.committed);
        coverage.add_gap(BackupGap { source: key.subject.clone(), duration_ms, ended: Some(now) });
    }
    // Clearing a finding that holds backups accepts a loss, which is not a failure.
    if is_by_user && finding.severity == Severity::Critical && held.is_none() {
        for (name, source) in &mut coverage.sources {
            source.is_failing |= AGENT_FAILURES.contains(&kind)
                || (kind.starts_with("source-") && *name == key.subject);
        }
    }
    if coverage != *before {
        state.coverage.insert(id, Arc::new(coverage));
    }
}
