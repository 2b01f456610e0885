//! Registers Kubernetes as a source kind, and creates the backup source, the change watcher and the
//! controller monitors from its settings.

use std::sync::Arc;

use backup::patterns::Selection;
use backup::source::{
    ChangeWatcher, GuardContext, SettingsFingerprint, Source, SourceError, SourceGuard,
    SourceItemType, SourceKind, SourceOpenContext, SourceSettings,
};
use bundle::ItemKind;
use proto::env::Env;

use super::backup::change_watcher::{KubernetesChangeWatcher, mirror_of};
use super::backup::issues;
use super::backup::source::{KubernetesSource, kinds_of};
use super::config::{KubernetesConfig, read};
use super::objects::catalog::name_matching::has_name;
use super::{
    CLUSTER_ITEM, KindCatalog, KubeConnection, KubeSelectionPolicy, auto_restore, finding_kinds,
};

/// The registry entry for Kubernetes sources.
pub const KIND: SourceKind = SourceKind {
    name: "kubernetes",
    read,
    source_issues: &issues::ALL,
    items: Some(SourceItemType { kind: ItemKind::Object, is_called: has_name }),
    document_renderer: Some(&super::objects::document::RENDERER),
    diff_renderer: Some(&super::objects::object_diff::DIFF_RENDERER),
    identity: Some(CLUSTER_ITEM),
    loss: super::loss::RULES,
    findings: finding_kinds::ALL,
    validator: Some(|input| Box::pin(super::backup::validation::validate(input))),
};

impl SourceSettings for KubernetesConfig {
    fn fingerprint(&self, settings_hash: &mut SettingsFingerprint) {
        let Self {
            connection: KubeConnection { kubeconfig, context },
            policy,
            // These settings control timing and monitoring, and do not affect a backup's content.
            on_change: _,
            controllers: _,
            restore_requests: _,
            volume_guard: _,
            volume_guard_exclude_classes: _,
            configured_excludes: _,
            // `exclude` includes it.
            cluster_key_secret: _,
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
        settings_hash.add("kubeconfig", kubeconfig.as_deref().unwrap_or("".as_ref()));
        settings_hash.add("context", context.as_deref().unwrap_or_default());
        settings_hash.add_patterns("include", include);
        settings_hash.add_patterns("exclude", exclude);
        settings_hash.add_patterns("keys", keys);
        settings_hash.add_patterns("status", status);
        settings_hash.add("labels", labels);
        settings_hash.add("everything", if *everything { "true" } else { "" });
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
        Some(Arc::new(KubernetesChangeWatcher::new(self.clone(), env)))
    }

    fn guards(&self, watch: &GuardContext<'_>) -> Vec<Box<dyn SourceGuard>> {
        crate::restore_requests::start(self, watch);
        let mut guards = auto_restore::monitor::guards(self, watch);
        guards.extend(crate::volume_guard::findings::start(self, watch));
        guards
    }
}
