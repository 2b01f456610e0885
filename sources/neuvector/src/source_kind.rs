//! Registers NeuVector as a source kind, and connects its settings to the backup and the guard.

use std::sync::Arc;

use futures::TryFutureExt;
use neuvector_format::SECRET_NAME;
use point::source::{
    GuardContext, SettingsFingerprint, Source, SourceError, SourceGuard, SourceKind,
    SourceOpenContext, SourceSettings,
};
use source_kubernetes::{KubeConnection, SecretLocation};

use super::config::{NeuVectorConfig, read};
use super::{finding_kinds, issues, source, watch};

/// Registration of the `neuvector` source kind.
pub const KIND: SourceKind = SourceKind {
    name: "neuvector",
    read,
    troubles: &issues::ALL,
    items: None,
    telling: Some(&super::diff::DIFF_RENDERER),
    parts: None,
    identity: None,
    loss: super::items::LOSS_RULES,
    findings: finding_kinds::ALL,
};

impl SourceSettings for NeuVectorConfig {
    fn fingerprint(&self, said: &mut SettingsFingerprint) {
        let KubeConnection { kubeconfig, context } = self.connection.clone().unwrap_or_default();
        said.add("kubeconfig", kubeconfig.unwrap_or_default());
        said.add("context", context.unwrap_or_default());
        said.add("namespace", &self.namespace);
        self.addresses.iter().for_each(|address| said.add("address", address));
        self.tls.record_settings(said);
        said.add("certificate_secret", self.certificate_secret.as_deref().unwrap_or_default());
        said.add("api_key_file", &self.api_key_file);
        said.add("admin_key_file", self.admin_key_file.clone().unwrap_or_default());
        said.add("sections", if self.is_policy_only { "policy" } else { "" });
    }

    fn is_costly(&self) -> bool {
        true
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

    fn key_secret(&self, opening: &SourceOpenContext<'_>) -> Option<SecretLocation> {
        let (connection, namespace) = (self.connection(opening.sources), self.namespace.clone());
        Some(SecretLocation { connection, namespace, name: SECRET_NAME.to_owned() })
    }

    fn guards(&self, watch: &GuardContext<'_>) -> Vec<Box<dyn SourceGuard>> {
        vec![watch::guard(self, watch)]
    }
}
