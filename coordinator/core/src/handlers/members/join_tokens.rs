//! One-time tokens with which a coordinator joins the fleet.
//!
//! The state stores only the SHA-256 hash of a token's secret. Redeeming a token assigns one node
//! ID, bound to the presented key. Expired, used and unknown tokens all get the same error.

use std::sync::Arc;

use proto_types::NodeId;

use crate::command::{CreateJoinToken, RedeemJoinToken};
use crate::handlers::context::ApplyContext;
use crate::handlers::members;
use crate::limits::{JOIN_TOKEN_TTL_MS_MAX, JOIN_TOKENS_MAX};
use crate::model::{
    AuditSender, Field, JoinToken, JoinTokenRedemption, Limit, NodeState, Outcome, Refusal,
    check_limit,
};
use crate::state::State;
use crate::state::preconditions::require_fleet;

/// Creates a join token and removes expired ones. Idempotent.
pub(crate) fn create(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: &CreateJoinToken,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let creator = state.token_creator(sender, JoinToken::NO_USER)?;
    if state.authority().is_none() {
        return Err(Refusal::AuthorityMissing);
    }
    members::check_names(&command.name, &command.address)?;
    if !(1..=JOIN_TOKEN_TTL_MS_MAX).contains(&command.ttl_ms) {
        return Err(Refusal::InvalidField { field: Field::JoinTtl });
    }
    if let Some(token) = state.join_tokens.get(&command.token) {
        let same = token.name == command.name && token.address == command.address;
        return if same && token.redeemed.is_none() {
            Ok(Outcome::JoinTokenCreated { expires: token.expires })
        } else {
            Err(Refusal::JoinTokenRefused)
        };
    }
    require_unused_name(state, &command.name)?;
    let over: Vec<_> = state
        .join_tokens
        .iter()
        .filter(|(_, token)| token.expires <= context.now)
        .map(|(hash, _)| *hash)
        .collect();
    check_limit(Limit::JoinTokens, state.join_tokens.len() - over.len() + 1, JOIN_TOKENS_MAX)?;
    for hash in over {
        state.join_tokens.remove(&hash);
    }
    let expires = context.now.plus_millis(command.ttl_ms);
    let token = JoinToken {
        name: command.name.clone(),
        address: command.address.clone(),
        expires,
        redeemed: None,
        creator,
    };
    state.join_tokens.insert(command.token, Arc::new(token));
    Ok(Outcome::JoinTokenCreated { expires })
}

/// Admits the token's node with an ID that was never used before. A retry with the same key returns
/// the same outcome, in case the response was lost.
pub(crate) fn redeem(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &RedeemJoinToken,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let token = state.join_tokens.get(&command.token).cloned();
    let token =
        token.filter(|token| token.expires > context.now).ok_or(Refusal::JoinTokenRefused)?;
    if let Some(redeemed) = &token.redeemed {
        // Reject a used token with a different key, and a node that has since been removed.
        let same = redeemed.key == command.key && !state.was_removed(redeemed.node);
        return if same {
            Ok(Outcome::NodeAdded { node: redeemed.node })
        } else {
            Err(Refusal::JoinTokenRefused)
        };
    }
    require_unused_name(state, &token.name)?;
    let node = members::admit(state, context, &token.name, &token.address)?;
    let redeemed = Some(JoinTokenRedemption { node, key: command.key });
    let token = JoinToken { redeemed, ..token.as_ref().clone() };
    state.join_tokens.insert(command.token, Arc::new(token));
    Ok(Outcome::NodeAdded { node })
}

/// Checks that no member has this name. Node IDs are never reused, so a node that lost its data
/// must be removed before it rejoins.
fn require_unused_name(state: &State, name: &str) -> Result<(), Refusal> {
    let taken: Option<NodeId> = state
        .nodes
        .values()
        .find(|row| row.state == NodeState::Admitted && row.name == name)
        .map(|row| row.id);
    match taken {
        Some(node) => Err(Refusal::NodeNameTaken { name: name.to_owned(), node }),
        None => Ok(()),
    }
}
