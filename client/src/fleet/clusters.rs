//! Registers, labels, revokes and deletes clusters, and manages their keys.

use std::collections::BTreeMap;

use backup::keys::pin_store::KnownHeads;
use backup::store::{BackupSelector, read_small};
use backup::text::escape::plain;
use proto::v1;
use proto::v1::enrolment_client::EnrolmentClient;
use proto::v1::fleet_client::FleetClient;
use proto::v1::judge_points_request::Change;
use proto::v1::keys_client::KeysClient;
use proto::v1::policies_client::PoliciesClient;
use proto_types::{
    BundleKind, ClusterId, Code, KeyFingerprint, LogTime, SignedHeader, SigningPublicKey,
};
use serde::Serialize;

use crate::backup::non_empty_hex;
use crate::datetime::{self, format_millis};
use crate::fleet::policies::RetentionScope;
use crate::fleet::policies::views::{RetentionChangeView, VerdictsView};
use crate::fleet::protection::ProtectionView;
use crate::fleet::verdict::Verdict;
use crate::selector::Selector;
use crate::{Client, Error, Result};

/// A workload cluster.
#[derive(Debug, Clone, Serialize)]
pub struct ClusterView {
    pub name: String,
    pub cluster_id: String,
    /// Labels that retention policies select on.
    pub labels: BTreeMap<String, String>,
    /// The cluster's public signing key.
    pub signing_key: String,
    /// SHA-256 fingerprint of the signing key, for manual comparison.
    pub signing_key_fingerprint: String,
    /// UID of the `kube-system` namespace, if this is a Kubernetes cluster.
    pub kube_system_uid: Option<String>,
    /// Epoch of the active agent, or 0 if no agent has ever been active.
    pub epoch: u64,
    /// Sequence number of the latest backup, or 0 if there is none.
    pub head_sequence: u64,
    /// Manifest ID of the latest backup.
    pub head_manifest: Option<String>,
    /// Registration time, RFC 3339.
    pub registered: String,
    /// Whether the agent credentials are revoked. If so, no backups are accepted until an agent
    /// enrolls again.
    pub revoked: bool,
    /// The state of its agent.
    pub agent: Option<AgentView>,
    /// Its schedules, RPO and drills.
    pub protection: Option<ProtectionView>,
    /// Whether it is protected. Set only by [`Client::list_clusters`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
}

impl From<&v1::Cluster> for ClusterView {
    fn from(cluster: &v1::Cluster) -> Self {
        Self {
            name: cluster.name.clone(),
            cluster_id: hex::encode(&cluster.cluster_id),
            labels: cluster.labels.clone().into_iter().collect(),
            signing_key: hex::encode(&cluster.signing_key),
            signing_key_fingerprint: KeyFingerprint::of(&cluster.signing_key).to_string(),
            kube_system_uid: Some(cluster.kube_system_uid.clone()).filter(|uid| !uid.is_empty()),
            epoch: cluster.epoch,
            head_sequence: cluster.head_sequence,
            head_manifest: non_empty_hex(&cluster.head_manifest),
            registered: format_millis(cluster.registered_ms),
            revoked: cluster.revoked,
            agent: cluster.agent.as_ref().map(AgentView::from),
            protection: ProtectionView::of(cluster),
            verdict: None,
        }
    }
}

impl ClusterView {
    /// The state of the agent in one word, or `-` if it is unknown.
    pub fn state(&self) -> &'static str {
        match &self.agent {
            _ if self.revoked => "revoked",
            Some(agent) if agent.stopped => "stopped",
            Some(agent) if agent.last_seen.is_some() => "running",
            _ => "-",
        }
    }

    /// Returns the RPO that the cluster's policies set.
    pub fn rpo_ms(&self) -> Option<u64> {
        self.protection.as_ref()?.rpo_ms
    }

    pub fn agent_has_stopped(&self) -> bool {
        self.agent.as_ref().is_some_and(|agent| agent.stopped)
    }

    /// How long ago the agent was last seen, for a table.
    pub fn last_seen(&self) -> String {
        match self.agent.as_ref().filter(|agent| agent.last_seen.is_some()) {
            Some(agent) => datetime::age(LogTime::ZERO, LogTime::from_millis(agent.silent_ms)),
            None => "-".to_owned(),
        }
    }
}

/// The state of a cluster's agent.
#[derive(Debug, Clone, Serialize)]
pub struct AgentView {
    /// `None` if the agent has never run, or is too old to report its version.
    pub version: Option<String>,
    /// The time of its last heartbeat or backup, RFC 3339.
    pub last_seen: Option<String>,
    /// Milliseconds since `last_seen`.
    pub silent_ms: u64,
    /// Whether it shut down, or has sent no heartbeat for a minute.
    pub stopped: bool,
}

impl From<&v1::AgentStatus> for AgentView {
    fn from(agent: &v1::AgentStatus) -> Self {
        Self {
            version: agent.version.as_ref().map(|version| version.version.clone()),
            last_seen: Some(agent.last_seen_ms).filter(|ms| *ms != 0).map(format_millis),
            silent_ms: agent.silent_ms,
            stopped: agent.stopped,
        }
    }
}

/// A cluster whose agent certificates were revoked.
#[derive(Debug, Serialize)]
pub struct ClusterRevokedView {
    pub cluster: String,
    pub revoked: bool,
}

/// An agent that is waiting for approval.
#[derive(Debug, Serialize)]
pub struct PendingAgentView {
    pub name: String,
    pub cluster_id: String,
    pub labels: BTreeMap<String, String>,
    pub signing_key_fingerprint: String,
    pub kube_system_uid: String,
    pub since: String,
    pub since_ms: u64,
    pub token: String,
    pub rejected: bool,
}

impl From<&v1::WaitingAgent> for PendingAgentView {
    fn from(agent: &v1::WaitingAgent) -> Self {
        Self {
            name: agent.name.clone(),
            cluster_id: hex::encode(&agent.cluster_id),
            labels: agent.labels.clone().into_iter().collect(),
            signing_key_fingerprint: KeyFingerprint::of(&agent.signing_key).to_string(),
            kube_system_uid: agent.kube_system_uid.clone(),
            since: format_millis(agent.since_ms),
            since_ms: agent.since_ms,
            token: hex::encode(&agent.token_hash),
            rejected: agent.rejected,
        }
    }
}

/// The decision about a waiting agent.
#[derive(Debug, Serialize)]
pub struct EnrollmentDecisionView {
    pub cluster_id: String,
    pub approved: bool,
}

/// A requested key rotation.
#[derive(Debug, Serialize)]
pub struct RotationRequestView {
    pub cluster: String,
    /// `kek` or `dek`.
    pub key: &'static str,
    /// Sequence number of the rotation request.
    pub order: u64,
    /// Number of rotation requests that the agent has completed.
    pub done: u64,
}

/// An approved signing key.
#[derive(Debug, Serialize)]
pub struct ApprovedView {
    pub cluster: String,
    pub signing_key: String,
    pub fingerprint: String,
    /// `false` if the key was already approved.
    pub approved: bool,
}

/// A pinned signing key.
#[derive(Debug, Serialize)]
pub struct PinnedView {
    pub cluster: String,
    pub signing_key: String,
    pub fingerprint: String,
}

/// A key of a cluster that its agent can rotate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotatableKey {
    /// The cluster key (KEK).
    Cluster,
    /// The data key that encrypts new data.
    Data,
}

/// Returns a cluster with its ID and signing key, after checking the key against the fingerprint
/// that the user passed.
async fn verify_fingerprint(
    client: &Client,
    name: &str,
    given: &str,
) -> Result<(v1::Cluster, ClusterId, SigningPublicKey)> {
    let answer = client.key_status(false).await?;
    let found = answer.clusters.into_iter().filter_map(|keys| keys.cluster);
    let cluster = found.into_iter().find(|cluster| cluster.name == name).ok_or_else(|| {
        Error::new(Code::ClusterNotFound, format!("cluster {} not found", plain(name)))
            .with_remedy("list the clusters with `strongroom cluster list`")
    })?;
    let internal = |error: proto_types::ParseIdError| {
        Error::new(Code::Internal, format!("invalid response from the coordinator: {error}"))
    };
    let key = SigningPublicKey::from_slice(&cluster.signing_key).map_err(internal)?;
    let id = ClusterId::from_slice(&cluster.cluster_id).map_err(internal)?;
    let fingerprint = key.fingerprint().to_string();
    if !fingerprint.eq_ignore_ascii_case(given.trim()) {
        return Err(Error::new(
            Code::WrongKey,
            format!(
                "the signing key of cluster {} has fingerprint {fingerprint}, which does not \
                 match the agent's, from --fingerprint or its Secret",
                plain(&cluster.name)
            ),
        ).with_flags_in("--fingerprint")
        .with_remedy(
            "check that the kubeconfig, or the output of `strongroom agent keys`, is for this \
             cluster's current agent. If the fleet was recovered to a time before the agent had this \
             key, run `strongroom cluster enroll NAME --again`, use the token with the agent's existing \
             directory or Helm release, and restart the agent. Otherwise, someone is impersonating the \
             agent, so do not approve or pin the key",
        ));
    }
    Ok((cluster, id, key))
}

/// The result of a label change.
#[derive(Debug, Serialize)]
pub struct ClusterLabelView {
    pub cluster: String,
    /// The labels after the change takes effect.
    pub labels: BTreeMap<String, String>,
    #[serde(flatten)]
    pub change: RetentionChangeView,
    /// The effect on retention, if the change is pending.
    pub diff: Option<VerdictsView>,
}

impl Client {
    /// Registers a cluster by its signing key, and pins that key on this machine.
    #[proto::boxed]
    pub async fn register_cluster(
        &self,
        name: &str,
        signing_key: SigningPublicKey,
        labels: BTreeMap<String, String>,
        kube_system_uid: &str,
    ) -> Result<ClusterView> {
        let mut heads = KnownHeads::load(&self.config().pins)?;
        let request = v1::RegisterClusterRequest {
            write_id: Some(self.next_write_id()),
            name: name.to_owned(),
            signing_key: signing_key.as_bytes().to_vec().into(),
            labels: labels.into_iter().collect(),
            kube_system_uid: kube_system_uid.to_owned(),
        };
        let answer =
            rpc!(self, "registering the cluster", FleetClient::register_cluster, request).await?;
        let cluster = answer.cluster.unwrap_or_default();
        let id = ClusterId::from_slice(&cluster.cluster_id).map_err(|error| {
            Error::new(
                Code::Internal,
                format!("the coordinator returned an invalid cluster ID: {error}"),
            )
        })?;
        // Pin the key that the user passed, not the one that the coordinator echoes.
        heads.pin(self.fleet(), id, &cluster.name, signing_key)?;
        heads.save()?;
        Ok(ClusterView::from(&cluster))
    }

    /// Lists the clusters that match `selector`.
    #[proto::boxed]
    pub async fn list_clusters(
        &self,
        selector: &Selector,
        stale: bool,
    ) -> Result<Vec<ClusterView>> {
        let (mut clusters, mut verdicts) = (Vec::new(), BTreeMap::new());
        for row in self.full_status(stale).await?.clusters {
            let Some(cluster) = row.cluster else { continue };
            verdicts.extend(row.verdict.map(|it| (cluster.name.clone(), Verdict::from(it))));
            clusters.push(cluster);
        }
        let view = |cluster: &v1::Cluster| ClusterView {
            verdict: verdicts.remove(&cluster.name),
            ..ClusterView::from(cluster)
        };
        Ok(selector.select(clusters)?.iter().map(view).collect())
    }

    /// Revokes all certificates of a cluster's agents.
    #[proto::boxed]
    pub async fn revoke_cluster(&self, name: &str) -> Result<ClusterRevokedView> {
        self.revoke(name, "").await?;
        Ok(ClusterRevokedView { cluster: name.to_owned(), revoked: true })
    }

    /// Lists the agents that are waiting for approval. With `all`, includes rejected ones.
    #[proto::boxed]
    pub async fn pending_agents(&self, all: bool) -> Result<Vec<PendingAgentView>> {
        let listed = self.enrollments(false).await?;
        let shown = listed.waiting.iter().filter(|waiting| all || !waiting.rejected);
        Ok(shown.map(PendingAgentView::from).collect())
    }

    /// Approves or rejects a waiting agent, given its cluster's name or ID.
    #[proto::boxed]
    pub async fn decide_enrollment(
        &self,
        name: &str,
        approve: bool,
    ) -> Result<EnrollmentDecisionView> {
        let cluster = match name.parse::<ClusterId>() {
            Ok(id) => id.as_bytes().to_vec(),
            Err(_) => {
                let listed = self.enrollments(false).await?;
                let named = listed.waiting.iter().find(|w| !w.rejected && w.name == name);
                let named = named.ok_or_else(|| {
                    Error::new(
                        Code::NothingMatches,
                        format!("no agent named {:?} is waiting for approval", name),
                    )
                    .with_remedy("list the waiting agents with `strongroom cluster pending`")
                })?;
                named.cluster_id.to_vec()
            }
        };
        let request = v1::DecideEnrolmentRequest {
            write_id: Some(self.next_write_id()),
            cluster_id: cluster.clone().into(),
            approve,
            ..Default::default()
        };
        rpc!(self, "recording the decision", EnrolmentClient::decide_enrolment, request).await?;
        Ok(EnrollmentDecisionView { cluster_id: hex::encode(cluster), approved: approve })
    }

    /// Requests a key rotation, which the agent performs with its next backup.
    #[proto::boxed]
    pub async fn rotate_cluster_key(
        &self,
        name: &str,
        key: RotatableKey,
    ) -> Result<RotationRequestView> {
        let kek = key == RotatableKey::Cluster;
        let request = v1::OrderKeysRequest {
            write_id: Some(self.next_write_id()),
            cluster_name: name.to_owned(),
            kek,
            dek: !kek,
        };
        let answer =
            rpc!(self, "requesting the key rotation", KeysClient::order_keys, request).await?;
        let orders = answer.orders.unwrap_or_default();
        let (order, done) =
            if kek { (orders.kek, orders.kek_done) } else { (orders.dek, orders.dek_done) };
        let key = if kek { "kek" } else { "dek" };
        Ok(RotationRequestView { cluster: name.to_owned(), key, order, done })
    }

    /// Pins a cluster's signing key on this machine, if it has this fingerprint.
    #[proto::boxed]
    pub async fn pin_signing_key(&self, name: &str, fingerprint: &str) -> Result<PinnedView> {
        let mut heads = KnownHeads::load(&self.config().pins)?;
        let (cluster, id, key) = verify_fingerprint(self, name, fingerprint).await?;
        // The fingerprint vouches for a new ID, but not for the ID of another known cluster.
        if heads.cluster(id).is_some_and(|known| !known.name.is_empty()) {
            heads.check_name(self.fleet(), &cluster.name, id)?;
        }
        heads.pin_successor(self.fleet(), id, &cluster.name, key);
        heads.save()?;
        let (signing_key, fingerprint) = (key.to_string(), key.fingerprint().to_string());
        Ok(PinnedView { cluster: cluster.name, signing_key, fingerprint })
    }

    /// Approves and pins a cluster's new signing key, if it has this fingerprint.
    #[proto::boxed]
    pub async fn approve_lineage(&self, name: &str, fingerprint: &str) -> Result<ApprovedView> {
        let mut heads = KnownHeads::load(&self.config().pins)?;
        let (cluster, id, key) = verify_fingerprint(self, name, fingerprint).await?;
        // A first pin would otherwise make this machine reject the backups of earlier lineages.
        if heads.cluster(id).is_none_or(|known| known.signing_key.is_none()) {
            for former in self.former_signers(&cluster).await? {
                heads.pin_successor(self.fleet(), id, &cluster.name, former);
            }
        }
        let request = v1::ApproveLineageRequest {
            write_id: Some(self.next_write_id()),
            cluster_name: cluster.name.clone(),
            signing_key: cluster.signing_key.clone(),
        };
        let answer =
            rpc!(self, "approving the signing key", KeysClient::approve_lineage, request).await?;
        heads.pin_successor(self.fleet(), id, &cluster.name, key);
        heads.save()?;
        Ok(ApprovedView {
            cluster: cluster.name,
            signing_key: key.to_string(),
            fingerprint: key.fingerprint().to_string(),
            approved: answer.approved,
        })
    }

    /// Returns the signing keys of a cluster's earlier lineages, according to the coordinators. A
    /// key that was never approved has no complete backup, and is omitted.
    async fn former_signers(&self, cluster: &v1::Cluster) -> Result<Vec<SigningPublicKey>> {
        let mut backups = self.backup_infos(&cluster.name, None).await?;
        backups.retain(|it| it.lineage != cluster.lineage && it.has_complete_source());
        backups.dedup_by_key(|backup| backup.lineage);
        let mut signers = Vec::new();
        for backup in backups {
            let selector = BackupSelector::Sequence(backup.sequence);
            let store = self.locate(&cluster.name, selector, v1::ReadPurpose::Read).await?.store;
            let keys = read_small(&*store, backup.key_bundle, BundleKind::Key).await;
            let keys = match keys.map_err(Error::from) {
                Err(error) if !error.code().is_retryable() => continue,
                keys => keys?,
            };
            let header = SignedHeader::from_tail(&keys, keys.len() as u64).ok();
            signers.extend(header.map(|signed| signed.header().signer));
        }
        Ok(signers)
    }

    /// Sets and removes labels. A change that keeps fewer backups becomes a pending change.
    #[proto::boxed]
    pub async fn label_cluster(
        &self,
        name: &str,
        set: BTreeMap<String, String>,
        remove: Vec<String>,
    ) -> Result<ClusterLabelView> {
        let set = set.into_iter().collect();
        let (write_id, cluster_name) = (Some(self.next_write_id()), name.to_owned());
        let request = v1::LabelClusterRequest { write_id, cluster_name, set, remove };
        let answer =
            rpc!(self, "changing the labels", PoliciesClient::label_cluster, request).await?;
        for key in &answer.not_there {
            self.observer().warn(&format!("{} has no label {}", plain(name), plain(key)));
        }
        let change = RetentionChangeView::from(answer.change.unwrap_or_default());
        let diff = match change.act {
            Some(change_id) => Some(
                self.evaluate_retention(
                    Some(Change::Act(change_id)),
                    &RetentionScope::default(),
                    false,
                )
                .await?,
            ),
            None => None,
        };
        if change.act.is_none() {
            // Someone who sets a label back may expect that to end the pending change.
            let pending = self.pending_changes(false).await?.acts.into_iter();
            let is_named = |it: &Option<String>| it.as_deref() == Some(name);
            let mut pending =
                pending.filter(|it| is_named(&it.cluster) || is_named(&it.cluster_id));
            if let Some(act) = pending.find(|it| it.what == "label-cluster").map(|it| it.act) {
                self.observer().warn(&format!(
                    "the labels are unchanged, but a change of them is still pending; to stop it, run \
                     `strongroom pending cancel {act}`"
                ));
            }
        }
        let labels = answer.labels.into_iter().collect();
        Ok(ClusterLabelView { cluster: name.to_owned(), labels, change, diff })
    }
}
