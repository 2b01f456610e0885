//! Generates the RBAC objects that an agent needs in a Kubernetes cluster.

use std::path::{Path, PathBuf};

use backup::source::configs_of;
use source_kubernetes::{KubeApi, KubeConnection, KubernetesConfig, RbacAccount, ServedKinds};
use source_neuvector::NeuVectorConfig;
use source_vault::VaultConfig;

use crate::{Error, Observer, Result};

/// Options of [`objects`].
#[derive(Debug, Clone)]
pub struct RbacOptions {
    /// Kubeconfig for API discovery. Defaults to the one in the agent config, or `KUBECONFIG`.
    pub kubeconfig: Option<PathBuf>,
    /// Selects the cluster of this source, if the config covers several Kubernetes clusters.
    pub source: Option<String>,
    /// Name of the ServiceAccount, its role and its role binding.
    pub name: String,
    /// Namespace of the ServiceAccount.
    pub namespace: String,
    /// Whether to include the permissions that restores need.
    pub restore: bool,
    /// Whether to allow listing every kind, instead of only those that the cluster has now.
    pub all_kinds: bool,
}

/// Returns the ServiceAccount, roles and bindings for the sources in the agent config file `config`.
#[proto::boxed]
pub async fn objects(
    config: &Path,
    options: RbacOptions,
    observer: &dyn Observer,
) -> Result<Vec<serde_json::Value>> {
    let config = agent::config::Config::load(config)?;
    let is_wanted = |name: &str| options.source.as_ref().is_none_or(|wanted| wanted == name);
    let mut clusters = configs_of::<KubernetesConfig>(&config.sources);
    let source = clusters.find(|(name, _)| is_wanted(name)).map(|(_, source)| source);
    let bound =
        configs_of::<VaultConfig>(&config.sources).filter(|(_, of)| of.app_binding.is_some());
    let bound: Vec<_> =
        bound.map(|(name, of)| (name, of, of.connection(&config.sources))).collect();
    let of_vault = || bound.iter().find(|(name, ..)| is_wanted(name)).map(|(.., of)| of.clone());
    let guarded = configs_of::<NeuVectorConfig>(&config.sources);
    let guarded: Vec<_> =
        guarded.map(|(name, of)| (name, of, of.connection(&config.sources))).collect();
    let of_neuvector =
        || guarded.iter().find(|(name, ..)| is_wanted(name)).map(|(.., of)| of.clone());
    let own = source
        .map(|source| source.connection.clone())
        .or_else(of_vault)
        .or_else(of_neuvector)
        .ok_or_else(|| {
            Error::usage(
                "cannot generate RBAC rules: the config has no matching source that uses the \
                 Kubernetes API. Only sources of kind \"kubernetes\" or \"neuvector\", and \
                 Vault sources with an app_binding setting, use it",
            )
            .with_remedy("select a source with --source")
        })?;
    let connection = match &options.kubeconfig {
        Some(path) => KubeConnection { kubeconfig: Some(path.clone()), context: None },
        None if own.kubeconfig.is_some() => own.clone(),
        // An agent in a pod has no kubeconfig. This command runs outside the pod, so locate the
        // cluster as `kubectl` does.
        None => {
            let kubeconfig = std::env::var_os("KUBECONFIG").filter(|path| !path.is_empty());
            KubeConnection { kubeconfig: kubeconfig.map(PathBuf::from), context: None }
        }
    };
    let api = KubeApi::connect(&connection).await?;
    let account = RbacAccount {
        name: options.name,
        namespace: options.namespace,
        follows: source.is_some_and(|source| source.on_change),
        lists_all_kinds: options.all_kinds,
        restores: options.restore,
        restore_requests: source.is_some_and(|source| source.restore_requests),
        volume_guard: source.is_some_and(|source| source.volume_guard),
        controllers: source.map(|source| source.controllers.clone()).unwrap_or_default(),
        store_secret: config.store_secret.filter(|place| place.connection == own),
    };
    let mut objects = match source {
        Some(source) => kubernetes_source_rbac(source, &api, &account, observer).await?,
        None => [vec![account.object()], account.for_store_secret()].concat(),
    };
    for (name, vault, _) in bound.iter().filter(|(.., connection)| *connection == own) {
        objects.extend(source_vault::rbac_objects(name, vault, &api, &account).await?);
    }
    for (name, source, _) in guarded.iter().filter(|(.., connection)| *connection == own) {
        objects.extend(source_neuvector::rbac_objects(name, source, &account));
    }
    Ok(objects)
}

/// Returns the ServiceAccount and the RBAC objects for reading a Kubernetes source.
async fn kubernetes_source_rbac(
    source: &KubernetesConfig,
    api: &KubeApi,
    account: &RbacAccount,
    observer: &dyn Observer,
) -> Result<Vec<serde_json::Value>> {
    let kinds = ServedKinds::discover(api).await?;
    let policy = source.policy.resolve(api, kinds.catalog()).await?;
    let names_groups = !account.lists_all_kinds || account.restores;
    for group in kinds.unavailable_groups().filter(|group| names_groups && policy.lists(group)) {
        observer.warn(&format!(
            "API group {} is unavailable, so its permissions are missing from the output; run \
             this command again when it is available, or exclude the group",
            group.group
        ));
    }
    Ok(source_kubernetes::rbac(&policy, kinds.listable(), account))
}
