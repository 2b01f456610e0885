//! What the roll call tells people, in words.

use std::collections::BTreeMap;

use coordinator_core::{RaiseFinding, Topic};
use proto_types::{NodeId, count};

use super::hot::Voter;
use crate::config::Member;

pub(super) fn behind(topic: &Topic, behind_ms: u64) -> RaiseFinding {
    topic.raise(format!(
        "the voters' clocks are {} before log time, which stands still until they have \
         caught up: new recovery points get no later time, and nothing ends by time",
        count(behind_ms / 60_000, "minute")
    ))
}

pub(super) fn skewed(topic: &Topic, node: NodeId, offset_ms: i64) -> RaiseFinding {
    let way = if offset_ms < 0 { "behind" } else { "ahead of" };
    topic.raise(format!(
        "the clock of node {node} is {} seconds {way} log time; it has no effect while the \
         clocks of most voters are right",
        offset_ms.unsigned_abs() / 1000
    ))
}

pub(super) fn silent(topic: &Topic, node: NodeId, member: &Member, away_ms: u64) -> RaiseFinding {
    let message = format!(
        "coordinator {} (node {node}, {}) has not answered the leader for {} or longer",
        member.name,
        member.address,
        count(away_ms.div_ceil(60_000), "minute")
    );
    topic.raise(message).with_remedy(format!(
        "look whether it runs and the others reach its address, and into its log; this finding ends when it \
         answers. If its host is gone for good, let another join (`strongroom node token`), then `strongroom \
         node remove {node}`"
    ))
}

pub(super) fn set_back(topic: &Topic, node: NodeId, began: u64, had: u64) -> RaiseFinding {
    topic.raise(format!(
        "node {node} started with a log that ended at entry {began}, and had acknowledged entry {had} before: its \
         data directory was set back to an older state. The leader brings it up to date"
    ))
}

pub(super) fn slow(topic: &Topic, node: NodeId, voters: &BTreeMap<NodeId, Voter>) -> RaiseFinding {
    let syncs = voters.get(&node).map(|voter| voter.syncs).unwrap_or_default();
    topic.raise(format!(
        "the disk of node {node} takes {} ms for a sync of the log (median of the last seconds), \
         many times what another voter's takes; where it led, leadership moves on by itself",
        syncs.median_micros / 1000
    ))
}
