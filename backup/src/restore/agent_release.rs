//! Describes how the agent of a backed-up Kubernetes cluster was installed.

use proto_types::KeyFingerprint;
use serde_json::{Map, Value};

use crate::source::KubeConnection;

/// The installation of the agent that made a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentRelease {
    pub namespace: String,
    /// The name of the Deployment, which prefixes the names of the agent's Secrets.
    pub name: String,
    pub installer: AgentInstaller,
}

/// The tool that installed an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AgentInstaller {
    /// A release of the agent chart. `values` are the user's, without those for the token.
    Helm { release: String, values: Map<String, Value> },
    /// Plain manifests, a GitOps tool or a parent chart. The agent reads its token from this Secret.
    Manifests { token_secret: String, token_key: String },
}

/// The cluster in which an agent is to be installed.
#[derive(Debug, Clone, Default)]
pub struct AgentTarget {
    pub connection: KubeConnection,
    /// The cluster's name in the kubeconfig. Required unless it is the cluster that was backed up.
    pub into_cluster: Option<String>,
    /// The fingerprint that the cluster's signing key must have. Required unless a pin, a grant or the
    /// cluster key verifies the origin of its backups.
    pub signer: Option<KeyFingerprint>,
}

/// An agent that a restore skips, and that is not installed in the target.
#[derive(Debug, Clone)]
pub struct MissingAgent {
    pub release: AgentRelease,
    pub target: AgentTarget,
}
