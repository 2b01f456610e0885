//! Configuration of a NeuVector source in `agent.toml`.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use backup::source::{SourceConfig, SourceSettings, SourceTable};
use neuvector_format::FieldDecryptor;
use proto_types::check_cluster_name;
use serde::Deserialize;
use source_http::{Addresses, ServerEndpoint, ServerError, SnapshotRetryPolicy, TlsFiles};
use source_kubernetes::{AutoRestore, KubeConnection, connection_of};
use toml::de::Error;

use super::cluster::ControllerAccess;
use super::export;

/// Default wait. It is long enough for an import to finish, and other sources are blocked during
/// it.
const WAIT_SECONDS: u64 = 30;

/// Settings of a NeuVector source.
#[derive(Clone)]
pub struct NeuVectorConfig {
    pub(super) connection: Option<KubeConnection>,
    pub(super) namespace: String,
    pub(super) addresses: Vec<String>,
    pub(super) tls: TlsFiles,
    pub(super) certificate_secret: Option<String>,
    pub(super) api_key_file: PathBuf,
    pub(super) admin_key_file: Option<PathBuf>,
    pub(super) is_policy_only: bool,
    pub(super) auto_restore: AutoRestore,
    pub(super) retry_policy: SnapshotRetryPolicy,
    pub(super) slow: Duration,
    /// Field decryptor, with the keys cached from the previous backup.
    pub(super) opener: Arc<Mutex<FieldDecryptor>>,
}

impl std::fmt::Debug for NeuVectorConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("NeuVectorConfig").field(&self.namespace).finish()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawNeuVectorConfig {
    kubeconfig: Option<PathBuf>,
    context: Option<String>,
    namespace: Option<String>,
    address: Option<Addresses>,
    certificate_secret: Option<String>,
    ca: Option<PathBuf>,
    server_name: Option<String>,
    api_key_file: Option<PathBuf>,
    admin_key_file: Option<PathBuf>,
    #[serde(default)]
    sections: Sections,
    #[serde(default)]
    auto_restore: AutoRestore,
    wait_seconds: Option<u64>,
    slow_seconds: Option<u64>,
}

#[derive(Deserialize, Default, PartialEq)]
#[serde(rename_all = "snake_case")]
enum Sections {
    #[default]
    All,
    Policy,
}

pub(super) fn read(table: &mut SourceTable<'_>) -> Result<Arc<dyn SourceSettings>, Error> {
    let keys: RawNeuVectorConfig = table.deserialize()?;
    let addresses = Addresses::checked(keys.address, table);
    let namespace = keys.namespace.unwrap_or_else(|| super::cluster::DEFAULT_NAMESPACE.to_owned());
    let is_policy_only = keys.sections == Sections::Policy;
    let restores = keys.auto_restore == AutoRestore::OnEmpty;
    let is_clear = |address: &String| address.trim().to_lowercase().starts_with("http:");
    let problems = [
        // Namespace names follow the same rule as cluster names.
        (check_cluster_name(&namespace).is_err(), "namespace", "not a valid namespace name"),
        (addresses.iter().any(is_clear), "address", "NeuVector supports only https"),
        (
            keys.api_key_file.is_none(),
            "api_key_file",
            "set this to a file that contains an API key with the reader role",
        ),
        (keys.context.is_some() && keys.kubeconfig.is_none(), "context", "requires `kubeconfig`"),
        (keys.server_name.is_some() && keys.ca.is_none(), "server_name", "requires `ca`"),
        (
            keys.certificate_secret.is_some() && keys.ca.is_some(),
            "ca",
            "set either `ca` or `certificate_secret`, not both",
        ),
        (
            is_policy_only && restores,
            "auto_restore",
            "requires sections = \"all\", because a policy-only export has no users or API keys",
        ),
        (keys.slow_seconds == Some(0), "slow_seconds", "must be at least 1"),
    ];
    for (_, key, message) in problems.into_iter().filter(|(is, ..)| *is) {
        table.problem(key, message);
    }
    let [kubeconfig, api_key_file, admin_key_file] =
        [keys.kubeconfig, keys.api_key_file, keys.admin_key_file]
            .map(|path| Some(table.base.join(path?)));
    let tls = TlsFiles { ca: keys.ca, server_name: keys.server_name, ..TlsFiles::default() };
    Ok(Arc::new(NeuVectorConfig {
        connection: kubeconfig
            .is_some()
            .then_some(KubeConnection { kubeconfig, context: keys.context }),
        namespace,
        addresses,
        tls: tls.checked(table),
        certificate_secret: keys.certificate_secret,
        api_key_file: api_key_file.unwrap_or_default(),
        admin_key_file,
        is_policy_only,
        auto_restore: keys.auto_restore,
        retry_policy: SnapshotRetryPolicy::checked(
            keys.wait_seconds.or(Some(WAIT_SECONDS)),
            None,
            table,
        ),
        slow: keys.slow_seconds.map_or(export::LOCK_WAIT, Duration::from_secs),
        opener: Arc::default(),
    }))
}

impl NeuVectorConfig {
    /// Returns the connection to NeuVector's cluster: the configured one, else that of the agent's
    /// only Kubernetes source, else the cluster that the agent runs in.
    pub fn connection(&self, sources: &[SourceConfig]) -> KubeConnection {
        connection_of(self.connection.as_ref(), sources)
    }

    pub(super) fn route(&self) -> Result<ControllerAccess, ServerError> {
        let ServerEndpoint { ca, server_name, .. } = self.tls.apply_to(ServerEndpoint::default())?;
        let (namespace, addresses) = (self.namespace.clone(), self.addresses.clone());
        let certificate_secret = self.certificate_secret.clone();
        let certificates = Vec::new();
        Ok(ControllerAccess {
            namespace,
            addresses,
            certificate_secret,
            ca,
            server_name,
            certificates,
        })
    }
}
