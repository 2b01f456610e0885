//! Text and JSON output for clusters and their agents.

use std::collections::BTreeMap;

use agent::escape::plain;
use client::datetime;
use proto::v1;
use proto_types::{KeyFingerprint, LogTime};
use serde::Serialize;

use super::{id, time};
use crate::output::TextTable;

pub(super) const NO_CLUSTERS: &str = "no clusters are enrolled: run `strongroom cluster enroll NAME` to create a token for an agent\n";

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
    /// The state of its agent; `None` if the coordinators are too old to report it.
    pub agent: Option<AgentView>,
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
            last_seen: Some(agent.last_seen_ms).filter(|ms| *ms != 0).map(time),
            silent_ms: agent.silent_ms,
            stopped: agent.stopped,
        }
    }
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
            head_manifest: id(&cluster.head_manifest),
            registered: time(cluster.registered_ms),
            revoked: cluster.revoked,
            agent: cluster.agent.as_ref().map(AgentView::from),
        }
    }
}

/// Returns a warning about revoked clusters, if there are any. Their backups alone do not reveal
/// the revocation.
pub fn revoked_line(names: &[&str]) -> Option<String> {
    let (names, one) = match names {
        [] => return None,
        [one] => (plain(one), plain(one)),
        names => (plain(&names.join(", ")), "NAME".to_owned()),
    };
    Some(format!(
        "revoked: {names}. No new backups are accepted until you run `strongroom cluster enroll {one} --again`"
    ))
}

impl ClusterView {
    /// The state of the agent in one word, or `-` if it is unknown.
    pub(crate) fn state(&self) -> &'static str {
        match &self.agent {
            _ if self.revoked => "revoked",
            Some(agent) if agent.stopped => "stopped",
            Some(agent) if agent.last_seen.is_some() => "running",
            _ => "-",
        }
    }

    pub(crate) fn agent_has_stopped(&self) -> bool {
        self.agent.as_ref().is_some_and(|agent| agent.stopped)
    }

    /// How long ago the agent was last seen, for a table.
    pub(crate) fn last_seen(&self) -> String {
        match self.agent.as_ref().filter(|agent| agent.last_seen.is_some()) {
            Some(agent) => datetime::age(LogTime::ZERO, LogTime::from_millis(agent.silent_ms)),
            None => "-".to_owned(),
        }
    }

    /// The agent's version, for a table.
    pub(crate) fn agent_version(&self) -> String {
        let version = self.agent.as_ref().and_then(|agent| agent.version.clone());
        version.unwrap_or_else(|| if self.epoch == 0 { "-" } else { "unknown" }.to_owned())
    }
}

/// Renders clusters as a table, sorted by name.
pub fn cluster_rows(clusters: &[ClusterView]) -> String {
    if clusters.is_empty() {
        return NO_CLUSTERS.to_owned();
    }
    let mut rows = TextTable::new(&[
        "NAME",
        "LAST BACKUP",
        "AGENT",
        "SEEN",
        "VERSION",
        "EPOCH",
        "LABELS",
        "SIGNING KEY",
        "ID",
    ])
    .wide_only(&["EPOCH", "SIGNING KEY", "ID"]);
    let mut clusters: Vec<&ClusterView> = clusters.iter().collect();
    clusters.sort_by_key(|cluster| &cluster.name);
    for cluster in clusters {
        let labels: Vec<String> = cluster.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
        rows.push([
            cluster.name.clone(),
            match cluster.head_sequence {
                0 => "none".to_owned(),
                sequence => format!("{}@{sequence}", cluster.name),
            },
            cluster.state().to_owned(),
            cluster.last_seen(),
            cluster.agent_version(),
            cluster.epoch.to_string(),
            if labels.is_empty() { "-".to_owned() } else { labels.join(",") },
            cluster.signing_key_fingerprint.chars().take(16).collect(),
            cluster.cluster_id.clone(),
        ]);
    }
    rows.render()
}
