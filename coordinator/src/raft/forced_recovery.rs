//! Builds the log entries that make a stopped node the only voter: a single-node membership, the
//! bundles on its disk, and the command that removes all other nodes. `crate::maintenance::recover`
//! writes them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use coordinator_core::{Actor, AuditSender, Command, Request, codec};
use proto::ApiError;
use proto_types::{Code, Level, LogTime, NodeId};
use storage::raft::log_store::LogContents;
use storage::raft::types::{
    Command as CommandBytes, Entry, EntryPayload, LeaderId, LogId, Member as RaftMember,
    Membership, Vote, log_id,
};

use coordinator_config::Member;

/// Returns a vote for this node in a term above any that it knows, and the entries to append: the
/// membership, then the commands.
pub(crate) fn single_voter_entries(
    this: NodeId,
    member: &Member,
    last: LogId,
    log: &LogContents,
    now: LogTime,
    commands: Vec<Command>,
) -> Result<(Vote, Vec<Entry>), ApiError> {
    let term = log.vote.map_or(0, |vote| vote.leader_id.term).max(last.leader_id.term) + 1;
    let leader = LeaderId { term, node_id: this.get() };
    let only = BTreeSet::from([this.get()]);
    let node = RaftMember { name: member.name.clone(), address: member.address.clone() };
    let membership = Membership::new(vec![only], BTreeMap::from([(this.get(), node)]))
        .map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
    let commands = commands.into_iter().map(|command| {
        // The actor is an unauthenticated user with access to the node's files.
        let actor = Actor::Console(this);
        let sender = AuditSender { actor, certificate: None, via: this };
        let is_audited = command.level() >= Level::new(2);
        let sender = is_audited.then_some(sender);
        let request = Request { session: None, digest: 0, time: now, sender, command };
        let bytes = Bytes::from(codec::encode_request(&request));
        EntryPayload::Normal(CommandBytes::new(bytes))
    });
    let payloads = std::iter::once(EntryPayload::Membership(membership)).chain(commands);
    let entries = (last.index + 1..)
        .zip(payloads)
        .map(|(index, payload)| Entry { log_id: log_id(term, this.get(), index), payload })
        .collect();
    Ok((Vote { leader_id: leader, committed: true }, entries))
}
