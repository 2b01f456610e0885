//! Builds the findings (problems that `status` lists) for coordinators that are unresponsive or
//! have a wrong clock, a slow disk or a rolled-back disk.

use std::collections::BTreeMap;

use coordinator_core::{FindingHandle, RaiseFinding};
use proto_types::{NodeId, count};

use super::slow_disk::VoterDiskStats;
use coordinator_config::Member;

pub(super) fn behind(topic: &FindingHandle, behind_ms: u64) -> RaiseFinding {
    topic.raise(format!(
        "the voters' clocks are {} behind log time, which is paused until they catch up; until \
         then, backup timestamps do not advance and nothing expires",
        count(behind_ms / 60_000, "minute")
    ))
}

pub(super) fn skewed(topic: &FindingHandle, node: NodeId, offset_ms: i64) -> RaiseFinding {
    let way = if offset_ms < 0 { "behind" } else { "ahead of" };
    topic.raise(format!(
        "the clock of coordinator {node} is {} seconds {way} log time; this has no effect while \
         most voters' clocks are correct",
        offset_ms.unsigned_abs() / 1000
    ))
}

pub(super) fn silent(
    topic: &FindingHandle,
    node: NodeId,
    member: &Member,
    away_ms: u64,
) -> RaiseFinding {
    let message = format!(
        "coordinator {} (ID {node}, {}) has not responded to the leader for at least {}",
        member.name,
        member.address,
        count((away_ms / 60_000).max(1), "minute")
    );
    topic.raise(message).with_remedy(format!(
        "check that the coordinator is running and reachable from the others, and read its log. \
         This finding clears when it responds. If its host or volume is permanently lost, add a replacement \
         with `strongroom node token`, then run `strongroom node remove {node}`"
    ))
}

pub(super) fn rolled_back(
    topic: &FindingHandle,
    node: NodeId,
    began: u64,
    had: u64,
) -> RaiseFinding {
    topic.raise(format!(
        "the data directory of coordinator {node} was rolled back: at startup its log ended at \
         entry {began}, but it had already acknowledged entry {had}. The leader is bringing it \
         up to date"
    ))
}

pub(super) fn slow(
    topic: &FindingHandle,
    node: NodeId,
    voters: &BTreeMap<NodeId, VoterDiskStats>,
) -> RaiseFinding {
    let syncs = voters.get(&node).map(|voter| voter.syncs).unwrap_or_default();
    topic.raise(format!(
        "the disk of coordinator {node} takes {} ms to sync the log (recent median), many times \
         longer than another voter's; if it is the leader, leadership is transferred \
         automatically",
        syncs.median_micros / 1000
    ))
}
