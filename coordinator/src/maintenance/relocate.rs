//! Announces a coordinator's new address to the fleet, using its own certificate, before it starts
//! at that address.

use std::time::Duration;

use bytes::Bytes;
use coordinator_core::{Command, MoveNode, Outcome, codec};
use proto::env::Env;
use proto::{ApiError, v1};
use proto_types::Code;

use crate::peers::Peers;
use crate::peers::feature_levels::FeatureLevelRange;
use crate::raft::core_request;
use crate::server::load_tls;
use coordinator_config::Config;

/// Timeout for a call to one coordinator.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Total time to keep retrying, since an election may be in progress.
const ANNOUNCE_TIMEOUT_MS: u64 = 30_000;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Asks the leader to record this coordinator's new address. Fails if the fleet refuses or no
/// leader is found within 30 seconds.
#[proto::boxed]
pub async fn announce(config: &Config, env: &Env, address: &str) -> Result<(), ApiError> {
    let tls = load_tls(config)?;
    let connect = Duration::from_millis(config.raft.election_timeout_min_ms);
    let peers = Peers::new(env, config.fleet.id, config.node_id, &config.members, &tls, connect)?;
    peers.advertise_levels(FeatureLevelRange::up_to(config.upgrade.level_max()));
    let command = Command::MoveNode(MoveNode {
        node: config.node_id,
        name: config.name.clone(),
        address: address.to_owned(),
    });
    let request = Bytes::from(codec::encode_request(&core_request(None, command)));
    let started = env.clock.elapsed_millis();
    let mut last = ApiError::new(
        Code::InvalidConfig,
        "the config lists no other coordinator to notify; add one to `members`",
    );
    loop {
        for (_, mut peer) in peers.all() {
            let call =
                peer.propose(v1::ProposeRequest { request: request.clone(), sender: Bytes::new() });
            let error = match tokio::time::timeout(CALL_TIMEOUT, call).await {
                Ok(Ok(reply)) => return accepted(&reply.into_inner().outcome),
                Ok(Err(status)) => ApiError::from(status),
                Err(_) => ApiError::new(Code::DeadlineExceeded, "a coordinator did not respond"),
            };
            if !error.is_retryable() {
                return Err(error);
            }
            last = error;
        }
        if env.clock.elapsed_millis().saturating_sub(started) >= ANNOUNCE_TIMEOUT_MS {
            return Err(ApiError::new(
                Code::Unavailable,
                format!(
                    "cannot record the new address: none of the other coordinators accepted it as \
                     the leader ({last}). Stop this coordinator, because it may be the leader \
                     itself, and check that a quorum of coordinators is running"
                ),
            ));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn accepted(outcome: &[u8]) -> Result<(), ApiError> {
    match codec::decode_outcome(outcome) {
        Ok(Outcome::NodeMoved { .. }) => Ok(()),
        Ok(Outcome::Refused(refusal)) => Err(ApiError::new(refusal.code(), refusal.to_string())),
        Ok(outcome) => {
            Err(ApiError::new(Code::Internal, format!("unexpected result: {outcome:?}")))
        }
        Err(error) => Err(ApiError::new(Code::UnsupportedVersion, error.to_string())),
    }
}
