//! Who may start. A node that was removed from the fleet must not come back under its old id. And a
//! coordinator whose data directory is empty although the fleet has seen it before must not vote
//! again under its old id: with its log and vote it lost what it had promised, and two such nodes
//! together could overwrite the history of the third. Here it asks the others before it starts.

use std::time::Duration;

use proto::{ApiError, v1};
use proto_types::{Code, NodeId};

use crate::divergence::RUNBOOK;
use crate::peers::Peers;
use crate::raft::RaftNode;
use crate::roll_call::levels::Levels;

/// Who does not answer in this time is taken for not started yet.
const PATIENCE: Duration = Duration::from_secs(2);
/// Within it one is asked so often: a busy one may be too slow for the short deadline of a connection.
const TRIES: usize = 3;

/// Between two questions of a node that runs.
const ASK_EVERY: Duration = Duration::from_secs(30);

/// Asks every other coordinator that this node knows of; those that answer.
pub(crate) async fn ask(peers: &Peers) -> Vec<(NodeId, v1::GetNodeStatusResponse)> {
    let asked = peers.all_ever().map(|(node, mut peer)| async move {
        let call = async {
            for _ in 0..TRIES {
                let answer = peer.get_node_status(v1::GetNodeStatusRequest::default()).await;
                if let Ok(answer) = answer {
                    return Some((node, answer.into_inner()));
                }
            }
            None
        };
        tokio::time::timeout(PATIENCE, call).await.ok().flatten()
    });
    futures::future::join_all(asked).await.into_iter().flatten().collect()
}

/// Ends when another coordinator says that this node was removed, or that the fleet is above what
/// this program can do. Asked from time to time: nobody tells a removed node anything any more, and
/// it still believes in the leader it last had.
///
/// The first time before this node stands for any election: coordinators that were lost, and come
/// back after another was recovered by force, must not first elect a leader of the old fleet.
pub(crate) async fn until_out(
    this: NodeId,
    levels: Levels,
    peers: &Peers,
    raft: &RaftNode,
) -> ApiError {
    let mut pauses = [PATIENCE].into_iter().chain(std::iter::repeat(ASK_EVERY));
    loop {
        let answers = ask(peers).await;
        let recoveries = raft.local().state.recovery_count();
        if answers.iter().any(|(_, answer)| is_out(answer, recoveries)) {
            return removed(this);
        }
        if let Err(error) = check_levels(levels, &answers) {
            tracing::error!(event = "too_old", %error, "stopping this coordinator");
            return error;
        }
        raft.allow_elections();
        // Sooner when somebody refuses a message of ours, but not for every one of them.
        tokio::time::sleep(PATIENCE / 4).await;
        if let Some(pause) = pauses.next() {
            let _ = tokio::time::timeout(pause, peers.refused()).await;
        }
    }
}

/// Whether an answer puts this node out. One from before a forced recovery that this node went
/// through does not count: it is the one who answers that is out.
const fn is_out(answer: &v1::GetNodeStatusResponse, recoveries: u64) -> bool {
    answer.removed_caller && answer.recoveries >= recoveries
}

fn check_levels(
    levels: Levels,
    answers: &[(NodeId, v1::GetNodeStatusResponse)],
) -> Result<(), ApiError> {
    for (node, answer) in answers {
        let theirs = Levels::told(answer.level_min, answer.level_max);
        levels.check_fleet(Levels::told(1, answer.level_active).max)?;
        if theirs.min > levels.max {
            levels.check_peer(*node, theirs, levels.min)?;
        }
    }
    Ok(())
}

/// Refuses to start on an empty directory when the fleet is above what this program can do, or
/// another coordinator says that this node was
/// removed, or knows that it took part.
pub(crate) async fn refuse(this: NodeId, levels: Levels, peers: &Peers) -> Result<(), ApiError> {
    let answers = ask(peers).await;
    check_levels(levels, &answers)?;
    if answers.iter().any(|(_, answer)| answer.removed_caller) {
        return Err(removed(this));
    }
    match answers.iter().find(|(_, answer)| took_part(answer)) {
        None => Ok(()),
        Some((node, _)) => Err(ApiError::new(
            Code::Damaged,
            format!(
                "the data directory of node {this} is empty, but node {node} reports that it was \
                 an active member: its disk was lost or data_dir is wrong. Correct data_dir. If \
                 the data is gone, do not start it under its old ID; rejoin as a new node"
            ),
        )),
    }
}

/// Whether an answer says that this node kept something for the fleet before. With the bundles in a
/// bucket nobody may know more of one of the first members than that it acknowledged log entries.
const fn took_part(answer: &v1::GetNodeStatusResponse) -> bool {
    answer.knows_caller || answer.caller_log_index > 0
}

/// Refuses to start on a directory that lacks what this node acknowledged to any leader: it was set back
/// to an older state as a whole, which nothing in it tells. Before anything is acknowledged anew.
pub(crate) async fn refuse_set_back(
    this: NodeId,
    last: u64,
    peers: &Peers,
) -> Result<(), ApiError> {
    let answers = ask(peers).await;
    let lost = answers.iter().find(|(_, answer)| answer.caller_log_index > last);
    let Some((other, answer)) = lost else { return Ok(()) };
    Err(ApiError::new(
        Code::Damaged,
        format!(
            "the data directory of node {this} ends at log entry {last}, but node {other} reports \
             that it acknowledged entry {}: the directory was damaged or rolled back, for example \
             to a disk snapshot. Restore the newer data. If it is gone, do not start the node \
             under its old ID; rejoin as a new node. If most coordinators were rolled back, \
             follow {RUNBOOK}",
            answer.caller_log_index
        ),
    ))
}

/// Why a removed node ends.
pub(crate) fn removed(this: NodeId) -> ApiError {
    ApiError::new(
        Code::PermissionDenied,
        format!(
            "coordinator {this} was removed from the fleet, and its ID cannot be reused. To reuse \
             this host, move its config directory and data_dir away, then run the join command \
             that `strongroom node token` prints. With an external CA, add it with `strongroom \
             node add` and start it under its new ID"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_believes_only_who_knows_as_many_recoveries_as_itself() {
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
            assert_eq!(is_out(&answer, ours), expected, "{removed_caller} {theirs} {ours}");
        }
    }

    #[test]
    fn an_empty_node_took_part_where_it_is_known_or_acknowledged_log_entries() {
        for (knows_caller, caller_log_index, expected) in
            [(false, 0, false), (true, 0, true), (false, 1, true), (true, 7, true)]
        {
            let answer =
                v1::GetNodeStatusResponse { knows_caller, caller_log_index, ..Default::default() };
            assert_eq!(took_part(&answer), expected, "{knows_caller} {caller_log_index}");
        }
    }
}
