//! Determines from signed acknowledgements whether each agent has applied the access log.

use std::collections::{BTreeMap, BTreeSet};

use backup::keys::access::api_error;
use backup::keys::pin_store::KnownHeads;
use proto::v1;
use proto::v1::access_client::AccessClient;
use proto_types::access::{Acknowledgement, ClusterLeaf, ClusterSet};
use proto_types::{AccessHash, ClusterId, Code, FleetId, KeyFingerprint, SigningPublicKey};
use serde::Serialize;

use crate::keyring::access_log::AccessLog;
use crate::keyring::recovery_chain::invalid_response;
use crate::{Client, Result};

/// An agent's progress in applying the access log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum AgentState {
    Applied,
    /// Applied, but personal keys cannot decrypt some older backups yet.
    Backfilling,
    Pending,
    Offline,
    Unsupported,
    /// The agent has applied an entry that the log lacks.
    Diverged,
    /// The cluster's signing key is not the pinned or granted one.
    UnverifiedKey,
}

impl AgentState {
    /// Returns the state and the next step, for people.
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Backfilling => "applied; the agent is still sharing the keys of older backups",
            Self::Pending => "pending; if this lasts, check the agent's log",
            Self::Offline => "the agent is offline",
            Self::Unsupported => {
                "the agent is too old; upgrade it, or if the cluster is gone, grant it with --cluster and --shares"
            }
            Self::Diverged => {
                "the agent rejects the log, which lacks changes that it has applied; run `strongroom access init --reset --shares`, and grant access again"
            }
            Self::UnverifiedKey => {
                "the signing key has changed; run `strongroom cluster pin`, then `strongroom access sync`"
            }
        }
    }
}

/// A cluster whose agent has not applied a change.
#[derive(Debug, Clone, Serialize)]
pub struct PendingCluster {
    pub cluster: String,
    pub state: AgentState,
}

/// A cluster as the coordinators report it.
pub(super) struct ClusterStatus {
    pub(super) leaf: ClusterLeaf,
    pub(super) labels: BTreeMap<String, String>,
    /// The keys that have a key package.
    pub(super) holders: BTreeSet<KeyFingerprint>,
    pub(super) is_revoked: bool,
    row: v1::ClusterAccess,
}

/// Returns the leaf that a signer would sign for a cluster.
pub(super) fn leaf_of(cluster: &v1::Cluster) -> Result<ClusterLeaf> {
    let id = ClusterId::from_slice(&cluster.cluster_id).ok();
    let parts = id.zip(SigningPublicKey::from_slice(&cluster.signing_key).ok());
    let (id, signing_key) = parts.ok_or_else(|| invalid_response("a cluster has no ID or key"))?;
    Ok(ClusterLeaf { id, signing_key, name: cluster.name.clone() })
}

/// Returns the signing key that this machine has pinned for a cluster.
pub(super) fn pinned_key(pins: &KnownHeads, cluster: ClusterId) -> Option<SigningPublicKey> {
    pins.cluster(cluster)?.signing_key
}

impl ClusterStatus {
    pub(super) const fn is_online(&self) -> bool {
        self.row.online
    }

    fn acknowledgement(&self, fleet: FleetId) -> Option<Acknowledgement> {
        let ClusterLeaf { id, signing_key, .. } = &self.leaf;
        Acknowledgement::verify(&self.row.acknowledgement, (fleet, *id), signing_key)
    }

    /// Returns whether the agent last reported that personal keys cannot decrypt all older backups.
    pub(super) fn is_backfilling(&self, fleet: FleetId) -> bool {
        self.acknowledgement(fleet).is_some_and(|it| it.is_backfilling)
    }

    /// Returns whether the agent has applied the log up to entry `index`. `signed` has the cluster's
    /// leaves from any grant.
    pub(super) fn agent_state<'a>(
        &self,
        (fleet, log, index): (FleetId, &AccessLog, u64),
        pins: &KnownHeads,
        signed: impl IntoIterator<Item = &'a ClusterLeaf>,
    ) -> AgentState {
        let ClusterLeaf { id, signing_key, .. } = self.leaf;
        let signed: Vec<&ClusterLeaf> = signed.into_iter().collect();
        let is_trusted = match pinned_key(pins, id) {
            Some(pinned) => pinned == signing_key,
            None => signed.is_empty() || signed.contains(&&self.leaf),
        };
        if !is_trusted {
            return AgentState::UnverifiedKey;
        }
        let epoch = log.state.head.map(|head| head.epoch);
        match self.acknowledgement(fleet).filter(|it| Some(it.position.epoch) >= epoch) {
            // A restored acknowledgement predates the entries that were lost.
            _ if self.row.rejects_log => AgentState::Diverged,
            Some(it) if !log.contains(&it.position) => AgentState::Diverged,
            Some(it) if it.position.index >= index && !it.is_backfilling => AgentState::Applied,
            Some(it) if it.position.index >= index && self.row.online => AgentState::Backfilling,
            _ if !self.row.supported => AgentState::Unsupported,
            _ if !self.row.online => AgentState::Offline,
            _ => AgentState::Pending,
        }
    }
}

impl Client {
    /// Returns the users with a registered key, and the status of one cluster or, for an empty
    /// name, of all.
    pub(super) async fn cluster_statuses(
        &self,
        cluster: &str,
    ) -> Result<(Vec<v1::UserKey>, Vec<ClusterStatus>)> {
        let mut request =
            v1::ListAccessRequest { cluster: cluster.to_owned(), ..Default::default() };
        let (mut users, mut clusters) = (Vec::new(), Vec::new());
        loop {
            let page =
                rpc!(self, "listing access", AccessClient::list_access, request.clone()).await?;
            users.extend(page.users);
            for mut row in page.clusters {
                let cluster = row.cluster.take().unwrap_or_default();
                let holders = std::mem::take(&mut row.holders).into_iter();
                clusters.push(ClusterStatus {
                    leaf: leaf_of(&cluster)?,
                    is_revoked: cluster.revoked,
                    labels: cluster.labels.into_iter().collect(),
                    holders: holders
                        .filter_map(|it| KeyFingerprint::from_slice(&it).ok())
                        .collect(),
                    row,
                });
            }
            if page.next_page_token.is_empty() {
                clusters.sort_by(|a, b| a.leaf.name.cmp(&b.leaf.name));
                return Ok((users, clusters));
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Fetches the set with this root.
    pub(super) async fn cluster_set(&self, root: AccessHash) -> Result<ClusterSet> {
        let request = v1::GetClusterSetRequest { root: root.as_bytes().to_vec().into() };
        let found = rpc!(self, "reading a grant", AccessClient::get_cluster_set, request).await?;
        Some(ClusterSet::decode(&found.set).map_err(api_error)?)
            .filter(|set| set.root() == root)
            .ok_or_else(|| {
                crate::Error::new(
                    Code::BadSignature,
                    "the clusters of a grant do not match its signature",
                )
                .with_remedy("the coordinators have altered the grant; try another coordinator")
            })
    }

    /// Returns the set of each current grant, by root. For a user with a cluster limit, the sets
    /// have only the leaves of `clusters`.
    pub(super) async fn granted_sets(
        &self,
        log: &AccessLog,
        clusters: &[ClusterStatus],
    ) -> Result<BTreeMap<AccessHash, ClusterSet>> {
        let roots: BTreeSet<AccessHash> = log.state.grants.values().map(|it| it.clusters).collect();
        let mut sets = BTreeMap::new();
        for root in &roots {
            match self.cluster_set(*root).await {
                Err(error) if error.code() == Code::PermissionDenied => break,
                set => sets.insert(*root, set?),
            };
        }
        if sets.len() == roots.len() {
            return Ok(sets);
        }
        let mut proofs = Vec::new();
        for cluster in clusters {
            let fetched =
                backup::keys::access::FetchedLog::fetch(self, log.state.head, &cluster.leaf.name);
            proofs.extend(fetched.await?.proofs);
        }
        let leaves = |root| proofs.iter().filter(move |it| it.0 == root).map(|it| it.1.clone());
        Ok(roots.into_iter().map(|root| (root, ClusterSet::new(leaves(root)))).collect())
    }
}
