//! A coordinator's part in rotating the fleet's certificate authority (CA).
//!
//! When the state records a new CA, the coordinator adopts the new intermediate, which was either
//! sent to it in advance or is fetched from a peer, and renews its own certificate. Trusted roots
//! are resolved by `proto::ca_rotation`, as for agents and users.

use std::time::Duration;

use coordinator_core::{Command, KeysCommand, PrincipalId, State};
use proto::authority::IntermediateCa;
use proto::ca_rotation::{CaHistory, FormerRoot};
use proto::env::Env;
use proto::tls::TlsMaterial;
use proto::{ApiError, v1};
use proto_types::{Code, NodeId};
use zeroize::Zeroizing;

use crate::auth::authority::Authority;
use crate::peers::Peers;
use crate::raft::{RaftNode, core_request};

/// Delay before a retry, and timeout for fetching the CA from a peer.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the CA chain that a coordinator with the intermediate `own` advertises. It never
/// includes a CA newer than `own`, or clients would request certificates that it cannot issue yet.
pub(crate) fn advertised_authorities(state: &State, own: &IntermediateCa) -> CaHistory {
    let former: Vec<FormerRoot> = state
        .former_authorities()
        .map(|row| FormerRoot {
            certificate: row.root_certificate.clone(),
            link: row.link.clone(),
            ended: row.ended,
        })
        .collect();
    let number = own.number().min(state.authority_number());
    let newest = state.authority().map_or(own.root(), |row| &row.root_certificate);
    let at = usize::try_from(number).unwrap_or(usize::MAX);
    let root = former.get(at).map_or(newest, |row| &row.certificate).to_vec();
    CaHistory { number, root, former: former.into_iter().take(at).collect() }
}

/// Records that a principal presented a certificate from the newest CA, if a rotation is waiting
/// for it.
pub(crate) async fn record_presented_ca(
    raft: &RaftNode,
    party: PrincipalId,
    authority: u32,
) -> Result<(), ApiError> {
    let state = raft.local().state;
    let is_awaited = state.authority_overlaps()
        && authority == state.authority_number()
        && !state.has_migrated_ca(&party);
    if is_awaited {
        let command = Command::Keys(Box::new(KeysCommand::ShowAuthority(party)));
        raft.propose(core_request(None, command)).await?;
    }
    Ok(())
}

/// Returns the advertised CA chain for this coordinator's own certificate check, and records which
/// CA it currently uses.
pub(crate) async fn own_authorities(
    this: NodeId,
    authority: &Authority,
    tls: &TlsMaterial,
    raft: &RaftNode,
    peers: &Peers,
) -> Result<Option<CaHistory>, ApiError> {
    let state = raft.local().state;
    if state.authority().is_none() {
        return Ok(None);
    }
    // Update the peer connections before recording the move, after which the previous CA may be
    // retired.
    peers.reconnect_on_ca_change(tls.certificate_metadata().authority);
    record_presented_ca(raft, PrincipalId::Coordinator(this), tls.certificate_metadata().authority)
        .await?;
    Ok(Some(advertised_authorities(&state, &authority.intermediate())))
}

/// Adopts each newer CA that appears in the state. Runs until dropped.
pub(crate) async fn watch_ca_rotation(
    env: &Env,
    authority: Option<&Authority>,
    raft: &RaftNode,
    peers: &Peers,
) {
    let Some(authority) = authority else { return std::future::pending().await };
    let mut changes = raft.watch();
    loop {
        let state = changes.borrow_and_update().state.clone();
        if authority.intermediate().number() < state.authority_number() {
            if let Err(error) = fetch_and_adopt(env, authority, &state, peers).await {
                tracing::warn!(%error, "cannot fetch the fleet's new CA; will retry");
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            tracing::info!(
                event = "authority_taken_over",
                number = state.authority_number(),
                "this coordinator now issues certificates from the new CA"
            );
        }
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

async fn fetch_and_adopt(
    env: &Env,
    authority: &Authority,
    state: &State,
    peers: &Peers,
) -> Result<(), ApiError> {
    let number = state.authority_number();
    let is_it = |next: &IntermediateCa| {
        let root = state.authority().map(|row| row.root_certificate.as_slice());
        next.number() == number && root == Some(next.root())
    };
    let mut found = authority.next().filter(|next| is_it(next));
    if found.is_none() {
        for (_, mut peer) in peers.all() {
            let request = v1::GiveAuthorityRequest { number };
            let given = tokio::time::timeout(RETRY_INTERVAL, peer.give_authority(request)).await;
            let Ok(Ok(given)) = given else { continue };
            let next = decode_authority(given.into_inner())?;
            if is_it(&next) {
                authority.store_next(env, next).await?;
                found = authority.next();
                break;
            }
        }
    }
    let next = found.ok_or_else(|| {
        ApiError::new(
            Code::Unavailable,
            format!(
                "cannot finish the CA rotation yet: no other coordinator has sent the new CA \
                 (number {number}) to this one"
            ),
        )
    })?;
    authority.adopt(env, next).await
}

/// Parses a CA from the message that coordinators exchange.
pub(crate) fn decode_authority(
    message: v1::CoordinatorsAuthority,
) -> Result<IntermediateCa, ApiError> {
    let key = Zeroizing::new(message.authority_key_pem);
    IntermediateCa::from_pem(message.authority_pem.as_bytes(), &key)
}

/// Converts a CA to the message that coordinators exchange.
pub(crate) fn encode_authority(authority: &IntermediateCa) -> v1::CoordinatorsAuthority {
    v1::CoordinatorsAuthority {
        authority_pem: authority.chain().to_owned(),
        authority_key_pem: authority.key().to_pem().to_string(),
    }
}
