//! Decides which Vault nodes cannot start serving without a restart. Performs no I/O.
//!
//! A node loads a snapshot's Raft TLS key when it is unsealed. With auto-unseal it stays unsealed
//! during a restore, and keeps its previous key if both have been rotated equally often. Nodes with
//! different keys cannot connect to each other.

use crate::api::VaultSealStatus;

/// The last observed state of a node.
pub(super) struct NodeState<'a> {
    pub(super) status: &'a VaultSealStatus,
    pub(super) is_serving: bool,
}

/// Why a node must be restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestartReason {
    MissedSnapshot,
    BlocksJoin,
    Isolated,
    Sealed,
    Removed,
}

impl RestartReason {
    /// Returns the instruction for the user.
    pub(super) fn instruction(self, node: &str) -> String {
        let reason = match self {
            Self::MissedSnapshot => {
                "it still has the data of the replaced Vault. If it does not serve after the \
                 restart, empty its storage and restart it again"
            }
            Self::BlocksJoin => {
                "the joining nodes receive no data, which happens if it still uses the Raft TLS \
                 key of the replaced Vault"
            }
            Self::Isolated => "it has no connection to the active node",
            Self::Sealed => "it has not unsealed automatically",
            Self::Removed => {
                "it was removed from the cluster, so empty its storage first. This happens if it \
                 can reach the Vault that was backed up"
            }
        };
        format!("restart {node}: {reason}")
    }
}

/// Returns whether a node with auto-unseal has no data yet, even if it has joined a cluster.
pub(super) fn is_empty(status: &VaultSealStatus) -> bool {
    status.sealed && !status.is_shamir() && status.shares == 0
}

/// Returns the reason to restart each node, if its state persists. `restored_id` is the cluster ID
/// in the uploaded snapshot.
pub(super) fn restart_reasons(
    nodes: &[NodeState<'_>],
    restored_id: Option<&str>,
) -> Vec<Option<RestartReason>> {
    let restored_id = restored_id.filter(|id| nodes.iter().any(|it| it.status.cluster_id == *id));
    let is_stale = |status: &VaultSealStatus| {
        !status.cluster_id.is_empty() && restored_id.is_some_and(|id| id != status.cluster_id)
    };
    let has_leader = nodes.iter().any(|node| node.is_serving && !is_stale(node.status));
    let is_join_blocked = nodes.iter().any(|node| node.status.initialized && is_empty(node.status));
    let reason = |&NodeState { status, is_serving }: &NodeState<'_>| {
        if status.removed_from_cluster {
            Some(RestartReason::Removed)
        } else if !status.initialized || is_empty(status) {
            None
        } else if status.sealed {
            (!status.is_shamir()).then_some(RestartReason::Sealed)
        } else if is_stale(status) {
            Some(RestartReason::MissedSnapshot)
        } else if is_join_blocked {
            Some(RestartReason::BlocksJoin)
        } else {
            (has_leader && !is_serving).then_some(RestartReason::Isolated)
        }
    };
    nodes.iter().map(reason).collect()
}

/// Returns the pod of a VaultServer that an address names, such as `vault-0` for
/// `https://vault-0.vault-internal:8201`.
pub(super) fn pod_name<'a>(address: &'a str, server: &str, namespace: &str) -> Option<&'a str> {
    let host = address.split_once("://")?.1.split([':', '/']).next()?;
    let mut labels = host.split('.');
    let pod = labels.next()?;
    pod.strip_prefix(server)?.strip_prefix('-')?.parse::<u16>().ok()?;
    let is_in_service = labels.next()?.strip_suffix("-internal") == Some(server);
    (is_in_service && labels.next().is_none_or(|label| label == namespace)).then_some(pod)
}

#[cfg(test)]
mod tests {
    use super::RestartReason::{BlocksJoin, Isolated, MissedSnapshot, Sealed};
    use super::*;

    /// Each node is its key count, its cluster ID (empty if it is sealed), and whether it serves.
    fn reasons(seal: &str, nodes: [(u8, &str, bool); 2]) -> Vec<Option<RestartReason>> {
        let statuses: [VaultSealStatus; 2] = nodes.map(|(shares, id, _)| {
            let status = serde_json::json!({"initialized": true, "sealed": id.is_empty(),
                "type": seal, "n": shares, "cluster_id": id});
            serde_json::from_value(status).unwrap()
        });
        let states = [0, 1].map(|at| NodeState { status: &statuses[at], is_serving: nodes[at].2 });
        restart_reasons(&states, Some("restored"))
    }

    #[test]
    fn vault_restart_names_only_the_blocking_node() {
        let (serving, waiting) = ((5, "restored", true), (5, "restored", false));
        assert_eq!(reasons("transit", [serving, serving]), [None, None]);
        assert_eq!(reasons("transit", [serving, (0, "", false)]), [Some(BlocksJoin), None]);
        assert_eq!(reasons("transit", [(5, "", false), (0, "", false)]), [Some(Sealed), None]);
        assert_eq!(reasons("transit", [serving, waiting]), [None, Some(Isolated)]);
        assert_eq!(reasons("shamir", [(5, "other", true), waiting]), [Some(MissedSnapshot), None]);
        assert_eq!(reasons("shamir", [serving, (5, "", false)]), [None, None]);
        assert_eq!(reasons("shamir", [waiting, waiting]), [None, None]);
        let status = r#"{"initialized": true, "sealed": true, "removed_from_cluster": true}"#;
        let status: VaultSealStatus = serde_json::from_str(status).unwrap();
        let removed = NodeState { status: &status, is_serving: false };
        assert_eq!(restart_reasons(&[removed], None), [Some(RestartReason::Removed)]);
    }

    #[test]
    fn vault_pod_is_named_only_by_its_own_host() {
        let pod = |host| pod_name(host, "vault", "demo");
        assert_eq!(pod("https://vault-2.vault-internal.demo.svc:8200"), Some("vault-2"));
        assert_eq!(pod("https://vault-0.vault-internal:8201"), Some("vault-0"));
        for other in [
            "https://vault-0.vault-internal.prod.svc:8200",
            "https://vault-0.example.com",
            "https://vault.demo.svc:8200",
            "http://127.0.0.1:8200",
        ] {
            assert_eq!(pod(other), None, "{other}");
        }
    }
}
