//! Connection settings for a Kubernetes cluster, and the location of a Secret in it. Such a Secret
//! stores the agent's cluster key, or keys that a source's data requires, such as Vault's unseal
//! keys.

use std::path::PathBuf;

/// Settings for connecting to a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KubeConnection {
    /// One kubeconfig, or a list in `KUBECONFIG` format. If `None`, a user's command tries
    /// `~/.kube/config` and then the pod's ServiceAccount, and an agent only the latter.
    pub kubeconfig: Option<PathBuf>,
    /// The kubeconfig context. Defaults to the current context.
    pub context: Option<String>,
}

/// The location of a Secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretLocation {
    pub connection: KubeConnection,
    /// The namespace, which must exist.
    pub namespace: String,
    pub name: String,
}
