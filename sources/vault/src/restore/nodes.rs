//! Brings Vault nodes into service: initializes the first, joins the others to it, and unseals each
//! node as often as it seals itself, and restarts or names the nodes that are stuck.

use std::time::{Duration, Instant};

use backup::progress::Progress;
use backup::restore::RestoreError;
use proto_types::Code;
use serde::Deserialize;
use serde_json::{Value, json};
use source_http::{ServerError, SnapshotAttemptError, resumable};
use vault_format::vault::VaultSealConfig;

use super::super::api::{NodeLeader, VaultNode, VaultSealStatus};
use super::super::cluster::VaultKubernetesAccess;
use super::super::key_file::KeyFile;
use super::stuck_nodes::{self, NodeState, RestartReason};

pub(super) const PAUSE: Duration = Duration::from_millis(250);
/// How long to wait after submitting keys. A joining node accepts them but unseals seconds later.
const UNSEAL_DELAY: Duration = Duration::from_secs(10);
/// How long to wait for a node to join automatically. With `retry_join`, it tries every two
/// seconds. If such a node also gets a join request, it holds two join challenges, and Vault can
/// deadlock when an unsealer submits the keys a second time.
const JOIN_DELAY: Duration = Duration::from_secs(6);
/// How long a node must be stuck before it needs a restart. Auto-unseal is tried every five seconds.
const STUCK_DELAY: Duration = Duration::from_secs(15);
/// How often to report the nodes that are not ready.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);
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
pub(super) async fn submit_keys(
    node: &VaultNode,
    keys: &[String],
    threshold: u8,
) -> Result<bool, ServerError> {
    let mut seal_status: VaultSealStatus =
        node.server.post("sys/unseal", None, &json!({"reset": true})).await?.json()?;
    for key in keys.iter().take(usize::from(threshold.max(1))) {
        seal_status = node.server.post("sys/unseal", None, &json!({"key": key})).await?.json()?;
    }
    Ok(seal_status.progress == 0)
}

/// The active node, as other nodes reach it.
struct KnownLeader {
    address: String,
    /// Whether the node redacts its address, so that this is the one at which the restore reaches it.
    is_redacted: bool,
    found_at: Instant,
}

/// Checks a node and performs its next step.
async fn advance(
    node: &mut VaultNode,
    keys: &[&KeyFile],
    leader: &mut Option<KnownLeader>,
    given: &mut Option<Instant>,
    lacks_leader: &mut bool,
) -> Result<(), SnapshotAttemptError> {
    let VaultSealStatus { initialized, sealed, .. } = *node.refresh().await?;
    let not = |what: &str| {
        Err(SnapshotAttemptError::NotReady(format!("{} {what}", node.server.address())))
    };
    if !initialized {
        if let Some(leader) = leader.as_ref().filter(|it| it.found_at.elapsed() >= JOIN_DELAY) {
            let join = json!({"leader_api_addr": leader.address, "leader_ca_cert": node.server.endpoint.ca});
            let joined = node.server.post("sys/storage/raft/join", None, &join).await?.ok();
            if leader.is_redacted && joined.is_err() {
                return not(&format!(
                    "cannot join {}, and the active node redacts its own address. Run `vault operator raft \
                     join` on this node, with the active node's api_addr",
                    leader.address
                ));
            }
            joined?;
        }
        return not("has not joined the Raft cluster");
    }
    if sealed {
        let mut refused = None;
        for keys in keys.iter().filter(|keys| !keys.unseal_keys_hex.is_empty()) {
            if given.is_some_and(|at| at.elapsed() < UNSEAL_DELAY) {
                break;
            }
            match submit_keys(node, &keys.unseal_keys_hex, keys.unseal_threshold).await {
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
    let known = node.leader().await?;
    if let NodeLeader::Itself(advertised) = &known {
        let found_at = leader.as_ref().map_or_else(Instant::now, |known| known.found_at);
        let address = advertised.as_deref().unwrap_or(node.server.address()).to_owned();
        *leader = Some(KnownLeader { address, is_redacted: advertised.is_none(), found_at });
    }
    match SERVING.contains(&health) && !matches!(known, NodeLeader::None) {
        true => Ok(()),
        false => {
            *lacks_leader = true;
            not("has no leader")
        }
    }
}

/// Settings of a wait for nodes.
pub(super) struct NodeWait<'a> {
    pub(super) limit: Duration,
    pub(super) progress: &'a dyn Progress,
    /// The audit log files of the restored state, if they are known.
    pub(super) audit_files: Option<&'a str>,
    /// The cluster ID in the uploaded snapshot, if it is known.
    pub(super) restored_id: Option<&'a str>,
    /// The cluster in which the pods of stuck nodes may be deleted.
    pub(super) pods: Option<&'a VaultKubernetesAccess>,
}

impl<'a> NodeWait<'a> {
    pub(super) fn new(limit: Duration, progress: &'a dyn Progress) -> Self {
        Self { limit, progress, audit_files: None, restored_id: None, pods: None }
    }

    /// Deletes a node's pod if that is allowed, or else asks the user to restart the node.
    async fn restart(&self, node: &VaultNode, pod: Option<&str>, reason: RestartReason) {
        let instruction = reason.instruction(node.server.address());
        let deleted = match self.pods.zip(pod).filter(|_| reason != RestartReason::Removed) {
            Some((cluster, pod)) => {
                let deleted = cluster.delete_pod(pod).await;
                Some(deleted.map(|()| format!("{}/{pod}", cluster.name.namespace)))
            }
            None => None,
        };
        self.progress.on_wait(&match deleted {
            Some(Ok(pod)) => format!("for the deleted pod {pod} to {instruction}"),
            Some(Err(cause)) => {
                format!("for you to {instruction} (cannot delete its pod: {cause})")
            }
            None => format!("for you to {instruction}"),
        });
    }
}

/// Returns the name of a node's pod. Behind a port forward, only the active node reveals it.
async fn find_pod(cluster: &VaultKubernetesAccess, node: &VaultNode) -> Option<String> {
    let (server, namespace) = (cluster.binding.server.as_deref()?, &cluster.name.namespace);
    let answer = node.server.probe("sys/leader").await;
    let status: Value = answer.and_then(|answer| answer.json()).unwrap_or_default();
    let advertised =
        status["leader_cluster_address"].as_str().filter(|_| status["is_self"] == true);
    let mut addresses = [node.server.address()].into_iter().chain(advertised);
    let pod = addresses.find_map(|address| stuck_nodes::pod_name(address, server, namespace))?;
    Some(pod.to_owned())
}

/// Advances all nodes until they are all serving at the same time. Tries each set of keys on sealed
/// nodes. Returns the addresses of the nodes that needed a restart.
pub(super) async fn wait_until_serving(
    nodes: &mut [VaultNode],
    keys: &[&KeyFile],
    wait: &NodeWait<'_>,
) -> Result<Vec<String>, RestoreError> {
    let (began, mut given, mut leader) = (Instant::now(), vec![None; nodes.len()], None);
    let mut stuck: Vec<Option<(RestartReason, Instant)>> = vec![None; nodes.len()];
    let (mut reported, mut restarted) = (began, Vec::new());
    // Identify the pods first, because a stuck node may no longer be active.
    let mut pods: Vec<Option<String>> = vec![None; nodes.len()];
    if let Some(cluster) = wait.pods {
        for (pod, node) in pods.iter_mut().zip(&*nodes) {
            *pod = find_pod(cluster, node).await;
        }
    }
    loop {
        let (mut missing, mut serving, mut lacks_leader) = (Vec::new(), Vec::new(), false);
        for (node, given) in nodes.iter_mut().zip(&mut given) {
            let miss = advance(node, keys, &mut leader, given, &mut lacks_leader).await.err();
            serving.push(miss.is_none());
            missing.extend(miss.map(|miss| miss.to_string()));
        }
        let states: Vec<NodeState<'_>> = (0..nodes.len())
            .map(|at| NodeState { status: &nodes[at].seal_status, is_serving: serving[at] })
            .collect();
        let reasons = stuck_nodes::restart_reasons(&states, wait.restored_id);
        let mut instructions = Vec::new();
        for (at, reason) in reasons.into_iter().enumerate() {
            let (node, before) = (&nodes[at], stuck[at].filter(|(it, _)| Some(*it) == reason));
            stuck[at] = before.or(reason.map(|reason| (reason, Instant::now())));
            let (address, Some((reason, since))) = (node.server.address(), stuck[at]) else {
                continue;
            };
            if reason == RestartReason::MissedSnapshot && serving[at] {
                missing.push(format!("{address} has not loaded the snapshot"));
            }
            if since.elapsed() >= STUCK_DELAY {
                instructions.push(reason.instruction(address));
                if !restarted.iter().any(|other| other == address) {
                    restarted.push(address.to_owned());
                    wait.restart(node, pods[at].as_deref(), reason).await;
                    reported = Instant::now();
                }
            }
        }
        if missing.is_empty() {
            return Ok(restarted);
        }
        if began.elapsed() > wait.limit {
            let message = timeout_message(wait.limit, &missing, lacks_leader, wait.audit_files);
            let message =
                instructions.iter().fold(message, |message, next| format!("{message}; {next}"));
            let step =
                "fix the cause in the Vault logs; docs/vault.md#common-errors lists common ones";
            return Err(resumable(Code::Unavailable, message, step));
        }
        if reported.elapsed() >= REPORT_INTERVAL {
            reported = Instant::now();
            missing.extend(instructions);
            let (seconds, limit) = (began.elapsed().as_secs(), wait.limit.as_secs());
            let problems = missing.join("; ");
            wait.progress.on_wait(&format!("for Vault ({seconds} of {limit} s): {problems}"));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn timeout_message(
    limit: Duration,
    missing: &[String],
    lacks_leader: bool,
    audit_files: Option<&str>,
) -> String {
    let (seconds, nodes) = (limit.as_secs(), missing.join("; "));
    let message = format!("timed out after {seconds} s waiting for all nodes to be ready: {nodes}");
    if !lacks_leader {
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
        let names_file = |lacks_leader| {
            timeout_message(PAUSE, &[], lacks_leader, Some("/a.log")).contains("/a.log")
        };
        assert_eq!([true, false].map(names_file), [true, false]);
    }
}
