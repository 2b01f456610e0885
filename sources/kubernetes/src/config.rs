//! Configuration of the Kubernetes source in `agent.toml`.

use std::any::Any;
use std::path::PathBuf;
use std::sync::Arc;

use bundle::ItemKind;
use point::patterns::Selection;
use point::source::{
    ChangeWatcher, GuardContext, SettingsFingerprint, Source, SourceConfig, SourceError,
    SourceGuard, SourceItemType, SourceKind, SourceOpenContext, SourceSettings, SourceTable,
    configs_of,
};
use proto::env::{BoxFuture, Env};
use serde::Deserialize;
use tokio_util::sync::CancellationToken;
use toml::de::Error;

use super::controllers::{self, MonitoredController, config::RawController};
use super::inventory::namespaces;
use super::name_matching::has_name;
use super::{
    CLUSTER_ITEM, ClusterMirror, KindCatalog, KubeConnection, KubeSelectionPolicy,
    KubernetesSource, finding_kinds, issues, kinds_of, watch_cluster,
};

/// The registry entry for Kubernetes sources.
pub const KIND: SourceKind = SourceKind {
    name: "kubernetes",
    read,
    troubles: &issues::ALL,
    items: Some(SourceItemType { kind: ItemKind::Object, is_called: has_name }),
    telling: Some(&super::object_diff::DIFF_RENDERER),
    parts: Some(namespaces),
    identity: Some(CLUSTER_ITEM),
    loss: super::loss::RULES,
    findings: finding_kinds::ALL,
};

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
    /// Number of `exclude` patterns that come from the file. The agent adds the rest.
    pub(super) configured_excludes: usize,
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
}

const fn follows() -> bool {
    true
}

fn read(table: &mut SourceTable<'_>) -> Result<Arc<dyn SourceSettings>, Error> {
    let mut keys: RawKubernetesConfig = table.deserialize()?;
    if keys.context.is_some() && keys.kubeconfig.is_none() {
        table.problem("context", "requires `kubeconfig`: set it, or remove `context`");
    }
    let kubeconfig = keys.kubeconfig.map(|path| table.base.join(path));
    let connection = KubeConnection { kubeconfig, context: keys.context };
    let configured_excludes = keys.exclude.len();
    // The cluster key is stored in key bundles automatically. If its Secret were backed up as an
    // object, a restore could overwrite a newer key.
    if let Some(secret) = table.store_secret.filter(|secret| secret.connection == connection) {
        keys.exclude.push(format!("core/Secret/{}/{}", secret.namespace, secret.name));
    }
    let policy = KubeSelectionPolicy {
        selection: Selection {
            include: table.patterns("include", &keys.include),
            exclude: table.patterns("exclude", &keys.exclude),
        },
        keys: table.patterns("keys", &keys.keys),
        status: table.patterns("status", &keys.status),
        labels: keys.labels.unwrap_or_default(),
        everything: keys.everything,
        controller_patterns: controllers::config::explicit_patterns(&keys.controllers),
        ..KubeSelectionPolicy::default()
    };
    let on_change = keys.on_change;
    let controllers = controllers::config::check(keys.controllers, on_change, table.problems);
    Ok(Arc::new(KubernetesConfig {
        connection,
        policy,
        on_change,
        controllers,
        configured_excludes,
    }))
}

impl SourceSettings for KubernetesConfig {
    fn fingerprint(&self, said: &mut SettingsFingerprint) {
        let Self {
            connection: KubeConnection { kubeconfig, context },
            policy,
            // These settings control timing and monitoring, and do not affect a backup's content.
            on_change: _,
            controllers: _,
            configured_excludes: _,
        } = self;
        // The last two come from the cluster, not from the config.
        let KubeSelectionPolicy {
            selection,
            keys,
            status,
            labels,
            everything,
            controller_patterns: _,
            literal_words: _,
            looked_up_namespaces: _,
        } = policy;
        let Selection { include, exclude } = selection;
        said.add("kubeconfig", kubeconfig.as_deref().unwrap_or("".as_ref()));
        said.add("context", context.as_deref().unwrap_or_default());
        said.add_patterns("include", include);
        said.add_patterns("exclude", exclude);
        said.add_patterns("keys", keys);
        said.add_patterns("status", status);
        said.add("labels", labels);
        said.add("everything", if *everything { "true" } else { "" });
    }

    fn open(
        &self,
        name: &str,
        opening: &SourceOpenContext<'_>,
    ) -> Result<Arc<dyn Source>, SourceError> {
        let objects = opening.items.iter().filter(|item| item.key.source == name);
        let known = kinds_of(objects.map(|item| item.key.path.as_slice()));
        let mirror = opening.follower.as_deref().and_then(mirror_of);
        let secrets = opening.sources.iter().filter_map(|other| other.settings.key_secret(opening));
        let keys = secrets.filter(|secret| secret.connection == self.connection);
        let keys = keys.map(|secret| format!("core/Secret/{}/{}", secret.namespace, secret.name));
        let keys = keys.map(String::into_bytes).collect();
        let catalog = KindCatalog::decode(opening.metadata);
        Ok(Arc::new(KubernetesSource::open(name, self, mirror, known, catalog)?.with_keys(keys)))
    }

    fn is_watched(&self) -> bool {
        self.on_change
    }

    fn change_watcher(&self, env: &Env) -> Option<Arc<dyn ChangeWatcher>> {
        if !self.on_change {
            return None;
        }
        let mirror = Arc::new(ClusterMirror::new(env.clock.clone()));
        Some(Arc::new(KubernetesChangeWatcher { config: self.clone(), mirror }))
    }

    fn guards(&self, watch: &GuardContext<'_>) -> Vec<Box<dyn SourceGuard>> {
        controllers::guard::guards(self, watch)
    }
}

/// Returns the cluster connection for a source of another kind: the one it names, else that of the
/// agent's only Kubernetes source, else the cluster in which the agent runs.
pub fn connection_of(named: Option<&KubeConnection>, sources: &[SourceConfig]) -> KubeConnection {
    let mut clusters = configs_of::<KubernetesConfig>(sources);
    let only = clusters.next().filter(|_| clusters.next().is_none());
    named.or(only.map(|(_, cluster)| &cluster.connection)).cloned().unwrap_or_default()
}

/// The change watcher of a Kubernetes source.
struct KubernetesChangeWatcher {
    config: KubernetesConfig,
    mirror: Arc<ClusterMirror>,
}

/// Returns the mirror of a watched cluster, if the watcher belongs to a Kubernetes source.
pub(super) fn mirror_of(follower: &dyn ChangeWatcher) -> Option<Arc<ClusterMirror>> {
    let following: Option<&KubernetesChangeWatcher> = (follower as &dyn Any).downcast_ref();
    following.map(|following| following.mirror.clone())
}

impl ChangeWatcher for KubernetesChangeWatcher {
    fn follow(
        self: Arc<Self>,
        source: String,
        env: Env,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(watch_cluster(source, self.config.clone(), self.mirror.clone(), env, stop))
    }

    fn due_in_millis(&self) -> Option<u64> {
        self.mirror.due_in_millis()
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.mirror.rung.notified())
    }

    fn committed(&self) {
        self.mirror.committed();
    }

    fn requeue(&self) {
        self.mirror.requeue();
    }

    fn is_stale(&self) -> bool {
        self.mirror.is_stale()
    }
}
