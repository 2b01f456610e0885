//! Generates the minimal RBAC objects that a Vault source needs to read the objects that its
//! AppBinding references.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use source_kubernetes::{ApiFailure, KubeApi, KubeConnection, RbacAccount};

use super::VaultConfig;
use super::binding::Unsealer;
use super::cluster::{BINDINGS, SERVERS, VaultKubernetesAccess};

/// Returns a Role and RoleBinding for the named source, or nothing if it has no AppBinding. Fails
/// if the AppBinding or its VaultServer cannot be read.
#[proto::boxed]
pub async fn rbac_objects(
    source: &str,
    config: &VaultConfig,
    api: &KubeApi,
    account: &RbacAccount,
) -> Result<Vec<Value>, ApiFailure> {
    let Some(name) = &config.app_binding else { return Ok(Vec::new()) };
    let cluster = VaultKubernetesAccess::read(api.clone(), KubeConnection::default(), name).await?;
    let (binding, consul) =
        (&cluster.binding, cluster.server().await?.and_then(|server| server.consul));
    let rule = |[group, plural]: [&str; 2], names: Value, verbs: &[&str]| json!({ "apiGroups": [group], "resources": [plural], "resourceNames": names, "verbs": verbs });
    let mut rules = vec![rule(BINDINGS, json!([name.name]), &["get"])];
    rules.extend(binding.server.iter().map(|server| rule(SERVERS, json!([server]), &["get"])));
    let token = match &consul {
        _ if config.token_file.is_some() || config.auth.is_some() => None,
        Some(consul) => consul.token_secret.as_ref(),
        None => binding.token.as_ref().map(|(secret, _)| secret),
    };
    let keys = match &binding.unsealer {
        Unsealer::Secret(secret) => Some(secret),
        Unsealer::None | Unsealer::Elsewhere(_) => None,
    };
    let of_consul = consul.as_ref().and_then(|consul| consul.tls_secret.as_ref());
    let read = [
        token,
        keys.filter(|_| config.keys_file.is_none()),
        binding.tls_secret.as_ref(),
        of_consul,
    ];
    let read: BTreeSet<&String> = read.into_iter().flatten().collect();
    // A rule without resource names would match every Secret.
    if !read.is_empty() {
        rules.push(rule(["", "secrets"], json!(read), &["get"]));
    }
    if let Some(keys) = keys.filter(|_| account.restores) {
        rules.push(rule(["", "secrets"], json!([keys]), &["get", "update"]));
        // RBAC cannot restrict `create` by resource name.
        rules.push(json!({ "apiGroups": [""], "resources": ["secrets"], "verbs": ["create"] }));
    }
    Ok(account.role(&format!("{}-{source}", account.name), &name.namespace, &rules).to_vec())
}
