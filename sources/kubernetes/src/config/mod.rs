//! Configuration of the Kubernetes source in `agent.toml`.

mod aliases;
mod controllers;
pub(crate) mod monitored_controller;
pub(crate) mod select;

use std::path::PathBuf;
use std::sync::Arc;

use backup::patterns::Selection;
use backup::source::{SourceConfig, SourceSettings, SourceTable, configs_of};
use serde::Deserialize;
use toml::de::Error;

use super::{KindName, KubeConnection, KubeSelectionPolicy, MonitoredController, ObjectName};
use controllers::RawController;

/// Settings of a Kubernetes source.
#[derive(Debug, Clone)]
pub struct KubernetesConfig {
    pub connection: KubeConnection,
    /// Selects the objects to back up.
    pub policy: KubeSelectionPolicy,
    /// Whether every change is backed up within seconds.
    pub on_change: bool,
    /// Deployments and StatefulSets to monitor.
    pub controllers: Vec<MonitoredController>,
    /// Whether the agent runs the cluster's `NamespaceRestore` resources.
    pub restore_requests: bool,
    /// Whether the agent labels PVs for the volume guard.
    pub volume_guard: bool,
    /// The StorageClasses whose volumes are erased without a delay.
    pub(super) volume_guard_exclude_classes: Vec<String>,
    /// Number of `exclude` patterns that come from the file. The agent adds the rest.
    pub(super) configured_excludes: usize,
    /// The Secret that holds the agent's cluster key, if it is in this cluster.
    pub(super) cluster_key_secret: Option<ObjectName>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawKubernetesConfig {
    kubeconfig: Option<PathBuf>,
    context: Option<String>,
    labels: Option<String>,
    #[serde(default)]
    keys: Vec<String>,
    #[serde(default)]
    include: Vec<String>,
    #[serde(default)]
    exclude: Vec<String>,
    #[serde(default)]
    status: Vec<String>,
    #[serde(default)]
    everything: bool,
    #[serde(default = "follows")]
    on_change: bool,
    #[serde(default)]
    controllers: Vec<RawController>,
    #[serde(default)]
    restore_requests: bool,
    #[serde(default)]
    volume_guard: bool,
    #[serde(default)]
    volume_guard_exclude_classes: Vec<String>,
}

const fn follows() -> bool {
    true
}

pub(super) fn read(table: &mut SourceTable<'_>) -> Result<Arc<dyn SourceSettings>, Error> {
    let mut keys: RawKubernetesConfig = table.deserialize()?;
    if keys.context.is_some() && keys.kubeconfig.is_none() {
        table.problem("context", "requires `kubeconfig`: set it, or remove `context`");
    }
    if keys.restore_requests && !keys.on_change {
        table.problem(
            "restore_requests",
            "requires `on_change`, which saves the objects that a restore overwrites",
        );
    }
    let kubeconfig = keys.kubeconfig.map(|path| table.base.join(path));
    let connection = KubeConnection { kubeconfig, context: keys.context };
    let configured_excludes = keys.exclude.len();
    // The cluster key is stored in key bundles automatically. If its Secret were backed up as an
    // object, a restore could overwrite a newer key.
    let secret = table.store_secret.filter(|secret| secret.connection == connection);
    let cluster_key_secret = secret.map(|secret| ObjectName {
        kind: KindName::new("", "Secret"),
        namespace: Some(secret.namespace.clone()),
        name: secret.name.clone(),
    });
    keys.exclude.extend(cluster_key_secret.iter().map(ToString::to_string));
    let policy = KubeSelectionPolicy {
        selection: Selection {
            include: table.patterns("include", &keys.include),
            exclude: table.patterns("exclude", &keys.exclude),
        },
        keys: table.patterns("keys", &keys.keys),
        status: table.patterns("status", &keys.status),
        labels: keys.labels.unwrap_or_default(),
        everything: keys.everything,
        controller_patterns: controllers::explicit_patterns(&keys.controllers),
        ..KubeSelectionPolicy::default()
    };
    let on_change = keys.on_change;
    let controllers = controllers::check(keys.controllers, on_change, table.problems);
    Ok(Arc::new(KubernetesConfig {
        connection,
        policy,
        on_change,
        controllers,
        restore_requests: keys.restore_requests,
        volume_guard: keys.volume_guard,
        volume_guard_exclude_classes: keys.volume_guard_exclude_classes,
        configured_excludes,
        cluster_key_secret,
    }))
}

/// Returns the cluster connection for a source of another kind: the one it names, else that of the
/// agent's only Kubernetes source, else the cluster in which the agent runs.
pub fn connection_of(named: Option<&KubeConnection>, sources: &[SourceConfig]) -> KubeConnection {
    let mut clusters = configs_of::<KubernetesConfig>(sources);
    let only = clusters.next().filter(|_| clusters.next().is_none());
    named.or(only.map(|(_, cluster)| &cluster.connection)).cloned().unwrap_or_default()
}
