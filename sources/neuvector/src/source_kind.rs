//! Registers NeuVector as a source kind, and creates the backup source and the controller monitor
//! from its settings.

use std::sync::Arc;
use std::time::Duration;

use backup::source::{
    GuardContext, SettingsFingerprint, Source, SourceError, SourceGuard, SourceKind,
    SourceOpenContext, SourceSettings,
};
use futures::TryFutureExt;
use neuvector_format::SECRET_NAME;
use source_kubernetes::{KubeConnection, SecretLocation};

use super::config::{NeuVectorConfig, read};
use super::{finding_kinds, issues, source, watch};

/// Registration of the `neuvector` source kind.
pub const KIND: SourceKind = SourceKind {
    name: "neuvector",
    read,
    source_issues: &issues::ALL,
    items: None,
    document_renderer: Some(&super::document::RENDERER),
    diff_renderer: Some(&super::diff::DIFF_RENDERER),
    identity: None,
    loss: super::items::LOSS_RULES,
    findings: finding_kinds::ALL,
    validator: Some(|input| Box::pin(super::validation::validate(input))),
};

impl SourceSettings for NeuVectorConfig {
    fn fingerprint(&self, settings_hash: &mut SettingsFingerprint) {
        let KubeConnection { kubeconfig, context } = self.connection.clone().unwrap_or_default();
        settings_hash.add("kubeconfig", kubeconfig.unwrap_or_default());
        settings_hash.add("context", context.unwrap_or_default());
        settings_hash.add("namespace", &self.namespace);
        self.addresses.iter().for_each(|address| settings_hash.add("address", address));
        self.tls.record_settings(settings_hash);
        settings_hash
            .add("certificate_secret", self.certificate_secret.as_deref().unwrap_or_default());
        settings_hash.add("api_key_file", &self.api_key_file);
        settings_hash.add("admin_key_file", self.admin_key_file.clone().unwrap_or_default());
        settings_hash.add("sections", if self.is_policy_only { "policy" } else { "" });
    }

    fn is_costly(&self) -> bool {
        true
    }

    fn auto_interval(&self) -> Option<Duration> {
        Some(Duration::from_secs(15 * 60))
    }

    fn open(
        &self,
        name: &str,
        opening: &SourceOpenContext<'_>,
    ) -> Result<Arc<dyn Source>, SourceError> {
        opening.run(
            name,
            source::take_backup(name, self, opening).map_err(|miss| miss.of_source(name)),
        )
    }

    fn has_changed_keys(&self, name: &str, opening: &SourceOpenContext<'_>) -> bool {
        let check =
            opening.over.run_until_cancelled(source::is_export_outdated(name, self, opening));
        tokio::runtime::Handle::current().block_on(check).unwrap_or(false)
    }

    fn key_secret(&self, opening: &SourceOpenContext<'_>) -> Option<SecretLocation> {
        let (connection, namespace) = (self.connection(opening.sources), self.namespace.clone());
        Some(SecretLocation { connection, namespace, name: SECRET_NAME.to_owned() })
    }

    fn guards(&self, watch: &GuardContext<'_>) -> Vec<Box<dyn SourceGuard>> {
        vec![watch::guard(self, watch)]
    }
}
