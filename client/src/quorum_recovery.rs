//! Checks and reports the forced recovery of a coordinator whose quorum is lost.

use coordinator::divergence::RUNBOOK;
use coordinator::recover::{ForcedRecoveryPlan, ResponsivePeer, is_unneeded};
use proto_types::Code;
use serde::Serialize;

use crate::{Error, Result};

/// The result of a forced recovery.
#[derive(Debug, Serialize)]
pub struct RecoveredView {
    pub node_id: u64,
    pub name: String,
    /// `false` if the coordinator was already the only voter.
    pub recovered: bool,
    pub removed: Vec<u64>,
    pub last_index: u64,
    /// The last log index known to be committed.
    pub committed_index: u64,
    /// Log index of the recovery entry.
    pub index: Option<u64>,
    pub lost_bundles: u64,
    pub lost_points: u64,
    pub points: u64,
}

impl RecoveredView {
    /// Summarizes a plan. `index` is the log index of the recovery entry, if one was written.
    pub fn new(plan: &ForcedRecoveryPlan, index: Option<u64>) -> Self {
        Self {
            node_id: plan.node.get(),
            name: plan.member.name.clone(),
            recovered: index.is_some(),
            removed: plan.others.keys().map(|id| id.get()).collect(),
            last_index: plan.last_index.get(),
            committed_index: plan.committed_index.get(),
            index,
            lost_bundles: plan.lost_bundles,
            lost_points: plan.lost_points,
            points: plan.points,
        }
    }
}

/// Returns `CONFLICT` if the coordinators in `there`, which still respond, make the recovery
/// unsafe or unnecessary.
pub fn require_recovery_needed(plan: &ForcedRecoveryPlan, there: &[ResponsivePeer]) -> Result<()> {
    let nodes: Vec<String> = there.iter().map(|other| other.node.to_string()).collect();
    if plan.has_diverged && !there.is_empty() {
        return Err(Error::new(
            Code::Conflict,
            format!(
                "cannot recover this coordinator: its history has diverged from the other \
                 coordinators, and some of those are still running (node {}). Nothing was changed",
                nodes.join(", ")
            ),
        )
        .with_remedy(format!("stop all coordinators first; see {RUNBOOK}")));
    }
    if !plan.has_diverged && is_unneeded(plan, there) {
        return Err(Error::new(
            Code::Conflict,
            format!(
                "recovery is not needed: a quorum is available (node {} responded). Nothing was \
                 changed",
                nodes.join(", ")
            ),
        )
        .with_remedy("start this coordinator as usual, then check `strongroom status`"));
    }
    Ok(())
}
