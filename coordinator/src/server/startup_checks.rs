//! Checks with the other coordinators whether this node may start and keep running.
//!
//! A node that was removed from the fleet must not return under its old ID. A known node whose data
//! directory is empty must not vote under its old ID either: it has lost its log and its vote, and
//! two such nodes together could overwrite the history of the third.

use std::time::Duration;

use proto::{ApiError, v1};
use proto_types::{Code, NodeId};

use crate::peers::feature_levels::FeatureLevelRange;
use crate::peers::{PEER_STATUS_TIMEOUT, Peers};
use crate::raft::RaftNode;
use crate::state::divergence::RUNBOOK;

/// Interval between checks while the node is running.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Returns when another coordinator reports that this node was removed, or that the fleet's feature
/// level is too high for this version. It polls, because a removed node receives no more messages
/// and still trusts its last leader.
///
/// Elections are disabled until the first check. Otherwise, lost coordinators that return after a
/// forced recovery could elect a leader of the old fleet.
pub(crate) async fn wait_until_excluded(
    this: NodeId,
    levels: FeatureLevelRange,
    peers: &Peers,
    raft: &RaftNode,
) -> ApiError {
    let mut pauses = [PEER_STATUS_TIMEOUT].into_iter().chain(std::iter::repeat(POLL_INTERVAL));
    loop {
        let answers = peers.query_statuses().await;
        let recoveries = raft.local().state.recovery_count();
        if answers.iter().any(|(_, answer)| reports_removal(answer, recoveries)) {
            return removed_error(this);
        }
        if let Err(error) = check_levels(levels, &answers) {
            tracing::error!(event = "too_old", %error, "stopping this coordinator");
            return error;
        }
        raft.allow_elections();
        // Check sooner if a peer rejects one of this node's messages, but keep a minimum interval.
        tokio::time::sleep(PEER_STATUS_TIMEOUT / 4).await;
        if let Some(pause) = pauses.next() {
            let _ = tokio::time::timeout(pause, peers.refused()).await;
        }
    }
}

/// Returns `true` if the response shows that this node was removed. A response from before a forced
/// recovery that this node took part in is ignored, because the responder is the one that was
/// removed.
const fn reports_removal(answer: &v1::GetNodeStatusResponse, recoveries: u64) -> bool {
    answer.removed_caller && answer.recoveries >= recoveries
}

fn check_levels(
    levels: FeatureLevelRange,
    answers: &[(NodeId, v1::GetNodeStatusResponse)],
) -> Result<(), ApiError> {
    for (node, answer) in answers {
        let theirs = FeatureLevelRange::from_reported(answer.level_min, answer.level_max);
        levels.check_fleet(FeatureLevelRange::from_reported(1, answer.level_active).max)?;
        if theirs.min > levels.max {
            levels.check_peer(*node, theirs, levels.min)?;
        }
    }
    Ok(())
}

/// Refuses to start with an empty data directory if the fleet's feature level is too high for this
/// version, or if another coordinator reports that this node was removed or was already an active
/// member.
pub(crate) async fn check_empty_data_dir(
    this: NodeId,
    levels: FeatureLevelRange,
    peers: &Peers,
) -> Result<(), ApiError> {
    let answers = peers.query_statuses().await;
    check_levels(levels, &answers)?;
    if answers.iter().any(|(_, answer)| answer.removed_caller) {
        return Err(removed_error(this));
    }
    match answers.iter().find(|(_, answer)| was_active_member(answer)) {
        None => Ok(()),
        Some((node, _)) => Err(ApiError::new(
            Code::Damaged,
            format!(
                "the data directory of coordinator {this} is empty, but coordinator {node} \
                 reports that coordinator {this} was an active member: the disk was lost or \
                 data_dir is wrong. Correct data_dir. If the data is gone, do not start this \
                 coordinator under its old ID; rejoin as a new coordinator"
            ),
        )),
    }
}

/// Returns `true` if the response shows that this node has stored data for the fleet. When bundles
/// are in a bucket, acknowledged log entries may be the only trace of an initial member.
const fn was_active_member(answer: &v1::GetNodeStatusResponse) -> bool {
    answer.knows_caller || answer.caller_log_index > 0
}

/// Refuses to start if the data directory lacks entries that this node acknowledged to any leader.
/// A rollback of the whole directory cannot be detected locally. This must run before the node
/// acknowledges anything again.
pub(crate) async fn check_not_rolled_back(
    this: NodeId,
    last: u64,
    peers: &Peers,
) -> Result<(), ApiError> {
    let answers = peers.query_statuses().await;
    let lost = answers.iter().find(|(_, answer)| answer.caller_log_index > last);
    let Some((other, answer)) = lost else { return Ok(()) };
    Err(ApiError::new(
        Code::Damaged,
        format!(
            "the data directory of coordinator {this} was damaged or rolled back, for example to \
             a disk snapshot. It ends at log entry {last}, but coordinator {other} reports \
             that coordinator {this} acknowledged entry {}. Restore the newer data. If it is \
             gone, do not start this coordinator under its old ID; rejoin as a new \
             coordinator. If most coordinators were rolled back, follow {RUNBOOK}",
            answer.caller_log_index
        ),
    ))
}

/// Returns the error with which a removed node exits.
pub(crate) fn removed_error(this: NodeId) -> ApiError {
    ApiError::new(
        Code::PermissionDenied,
        format!(
            "coordinator {this} was removed from the fleet, and its ID cannot be reused. To reuse \
             this host, first move its config directory and data_dir away. Then run the join \
             command that `strongroom node token` prints. If the fleet uses an external CA, \
             instead add a new coordinator with `strongroom node add` and start it under its \
             new ID"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_from_before_forced_recovery_is_ignored() {
        for (removed_caller, theirs, ours, expected) in [
            (false, 0, 0, false),
            (true, 0, 0, true),
            (true, 1, 0, true),
            (true, 0, 1, false),
            (true, 1, 1, true),
            (false, 2, 1, false),
        ] {
            let answer = v1::GetNodeStatusResponse {
                removed_caller,
                recoveries: theirs,
                ..Default::default()
            };
            assert_eq!(
                reports_removal(&answer, ours),
                expected,
                "{removed_caller} {theirs} {ours}"
            );
        }
    }

    #[test]
    fn an_empty_node_with_prior_activity_is_detected() {
        for (knows_caller, caller_log_index, expected) in
            [(false, 0, false), (true, 0, true), (false, 1, true), (true, 7, true)]
        {
            let answer =
                v1::GetNodeStatusResponse { knows_caller, caller_log_index, ..Default::default() };
            assert_eq!(was_active_member(&answer), expected, "{knows_caller} {caller_log_index}");
        }
    }
}
