//! Brings Vault nodes into service: initializes the first, joins the others to it, and unseals each
//! node as often as it seals itself.

use std::time::{Duration, Instant};

use point::restore::RestoreError;
use proto_types::Code;
use serde::Deserialize;
use serde_json::{Value, json};
use source_http::{ServerError, SnapshotAttemptError, refusal};
use vault_format::vault::VaultSealConfig;

use super::super::api::{VaultNode, VaultSealStatus};
use super::super::key_file::KeyFile;

pub(super) const PAUSE: Duration = Duration::from_millis(250);
/// How long to wait after submitting keys. A joining node accepts them but unseals seconds later.
const UNSEAL_DELAY: Duration = Duration::from_secs(10);
/// How long to wait for a node to join automatically. With `retry_join`, it tries every two
/// seconds. If such a node also gets a join request, it holds two join challenges, and Vault can
/// deadlock when an unsealer submits the keys a second time.
const JOIN_DELAY: Duration = Duration::from_secs(6);
const NO_LEADER: &str = "has no leader";
/// Health status codes of active, standby and Enterprise performance standby nodes.
const SERVING: [u16; 3] = [200, 429, 473];

/// Initializes an empty Vault with the snapshot's share count and threshold. With other values,
/// Vault would reject the snapshot's keys until it is restarted.
pub(super) async fn initialize(
    node: &VaultNode,
    seal: &VaultSealConfig,
) -> Result<KeyFile, ServerError> {
    #[derive(Deserialize)]
    struct VaultInitResponse {
        keys: Option<Vec<String>>,
        root_token: String,
    }
    let counts = match seal.is_shamir() {
        true => json!({"secret_shares": seal.shares, "secret_threshold": seal.threshold}),
        false => json!({"recovery_shares": 1, "recovery_threshold": 1}),
    };
    let VaultInitResponse { keys, root_token } =
        node.server.post("sys/init", None, &counts).await?.json()?;
    Ok(KeyFile {
        unseal_keys_hex: keys.unwrap_or_default(),
        unseal_shares: seal.shares,
        unseal_threshold: seal.threshold,
        namespace_keys_hex: Vec::new(),
        root_token: Some(root_token),
        recovery_keys_hex: Vec::new(),
        key_prefix: None,
    })
}

/// Submits unseal keys and returns whether the node accepted them. If an unsealer submits other
/// keys at the same time, the node accepts neither set.
async fn submit_unseal_keys(node: &VaultNode, keys: &KeyFile) -> Result<bool, ServerError> {
    let mut standing: VaultSealStatus =
        node.server.post("sys/unseal", None, &json!({"reset": true})).await?.json()?;
    for key in keys.unseal_keys_hex.iter().take(usize::from(keys.unseal_threshold.max(1))) {
        standing = node.server.post("sys/unseal", None, &json!({"key": key})).await?.json()?;
    }
    Ok(standing.progress == 0)
}

/// The active node, as other nodes reach it.
struct KnownLeader {
    address: String,
    found_at: Instant,
}

/// Checks a node and performs its next step.
async fn advance(
    node: &mut VaultNode,
    keys: &[&KeyFile],
    leader: &mut Option<KnownLeader>,
    given: &mut Option<Instant>,
) -> Result<(), SnapshotAttemptError> {
    let VaultSealStatus { initialized, sealed, .. } = *node.refresh().await?;
    let not = |what: &str| {
        Err(SnapshotAttemptError::NotReady(format!("{} {what}", node.server.address())))
    };
    if !initialized {
        if let Some(leader) = leader.as_ref().filter(|it| it.found_at.elapsed() >= JOIN_DELAY) {
            let join = json!({"leader_api_addr": leader.address, "leader_ca_cert": node.server.endpoint.ca});
            node.server.post("sys/storage/raft/join", None, &join).await?.ok()?;
        }
        return not("has not joined the Raft cluster");
    }
    if sealed {
        let mut refused = None;
        for keys in keys.iter().filter(|keys| !keys.unseal_keys_hex.is_empty()) {
            if given.is_some_and(|at| at.elapsed() < UNSEAL_DELAY) {
                break;
            }
            match submit_unseal_keys(node, keys).await {
                Ok(is_taken) => *given = is_taken.then(Instant::now),
                Err(error) => refused = Some(error),
            }
        }
        return match refused.filter(|_| given.is_none()) {
            Some(error) => not(&format!("is still sealed: {error}")),
            None => not("is sealed"),
        };
    }
    *given = None;
    let health = node.server.probe("sys/health").await?.status.as_u16();
    let leader_status: Value = node.server.probe("sys/leader").await?.json()?;
    if leader_status["is_self"] == true {
        let found_at = leader.as_ref().map_or_else(Instant::now, |known| known.found_at);
        let address = leader_status["leader_address"].as_str();
        *leader = address.map(|address| KnownLeader { address: address.to_owned(), found_at });
    }
    match SERVING.contains(&health)
        && leader_status["leader_address"].as_str().is_some_and(|at| !at.is_empty())
    {
        true => Ok(()),
        false => not(NO_LEADER),
    }
}

/// Advances all nodes until they are all serving at the same time. Tries each set of keys on sealed
/// nodes. `audit_files` names the audit log files of the restored state, if they are known.
pub(super) async fn wait_until_serving(
    nodes: &mut [VaultNode],
    keys: &[&KeyFile],
    wait_limit: Duration,
    audit_files: Option<&str>,
) -> Result<(), RestoreError> {
    let (began, mut given, mut leader) = (Instant::now(), vec![None; nodes.len()], None);
    loop {
        let mut missing = Vec::new();
        for (node, given) in nodes.iter_mut().zip(&mut given) {
            missing.extend(
                advance(node, keys, &mut leader, given).await.err().map(|miss| miss.to_string()),
            );
        }
        if missing.is_empty() {
            return Ok(());
        }
        if began.elapsed() > wait_limit {
            let words = timeout_message(wait_limit, &missing, audit_files);
            let remedy = "check the Vault logs, then run the same command again. See \
             docs/operations/vault-lost.md for common causes";
            return Err(refusal(Code::Unavailable, words, remedy));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn timeout_message(limit: Duration, missing: &[String], audit_files: Option<&str>) -> String {
    let (seconds, nodes) = (limit.as_secs(), missing.join("; "));
    let message = format!("timed out after {seconds} s waiting for all nodes to be ready: {nodes}");
    if !missing.iter().any(|problem| problem.ends_with(NO_LEADER)) {
        return message;
    }
    let files = audit_files.unwrap_or("the log file of an audit device");
    format!("{message}. A node cannot become the leader if it cannot write to {files}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vault_timeout_without_leader_names_audit_files() {
        let names_file = |problem: &str| {
            timeout_message(PAUSE, &[format!("node {problem}")], Some("/a.log")).contains("/a.log")
        };
        assert_eq!([NO_LEADER, "is sealed"].map(names_file), [true, false]);
    }
}
