//! Access to a Vault's AppBinding, its VaultServer and the Secrets that they reference.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde_json::Value;
use source_http::{ServerEndpoint, Token, token_of};
use source_kubernetes::{
    AgentSecret, ApiFailure, KubeApi, KubeConnection, SecretData, SecretLocation,
};
use vault_format::vault::UnsealKeySet;
use zeroize::Zeroizing;

use super::binding::{
    BindingName, Unsealer, UnsealerEntry, VaultAppBinding, VaultServer, entry, entry_name,
};
use super::key_file::KeyFile;

pub(super) const BINDINGS: [&str; 2] = ["appcatalog.appscode.com", "appbindings"];
pub(super) const SERVERS: [&str; 2] = ["kubevault.com", "vaultservers"];

pub(super) async fn binding(
    api: &KubeApi,
    name: &BindingName,
) -> Result<VaultAppBinding, ApiFailure> {
    let version = format!("{}/v1alpha1", BINDINGS[0]);
    let found: Option<Value> =
        api.object(&version, BINDINGS[1], [&name.namespace, &name.name]).await?;
    let missing = || {
        format!("AppBinding {name} not found: run `strongroom source discover` to list AppBindings")
    };
    Ok(VaultAppBinding::of(name, &found.ok_or_else(|| ApiFailure::Invalid(missing()))?))
}

/// A Vault's AppBinding and the connection to its Kubernetes cluster.
pub(super) struct VaultKubernetesAccess {
    api: KubeApi,
    connection: KubeConnection,
    pub(super) name: BindingName,
    pub(super) binding: VaultAppBinding,
}

impl VaultKubernetesAccess {
    pub(super) async fn read(
        api: KubeApi,
        connection: KubeConnection,
        name: &BindingName,
    ) -> Result<Self, ApiFailure> {
        let binding = binding(&api, name).await?;
        Ok(Self { api, connection, name: name.clone(), binding })
    }

    /// Returns the VaultServer, or `None` if KubeVault does not manage this Vault.
    pub(super) async fn server(&self) -> Result<Option<VaultServer>, ApiFailure> {
        let Some(name) = &self.binding.server else { return Ok(None) };
        for version in ["v1alpha2", "v1alpha1"] {
            let version = format!("{}/{version}", SERVERS[0]);
            let found: Option<Value> =
                self.api.object(&version, SERVERS[1], [&self.name.namespace, name]).await?;
            if let Some(object) = found {
                return Ok(Some(VaultServer::of(&object)));
            }
        }
        Ok(None)
    }

    async fn secret(&self, name: &str) -> Result<Option<SecretData>, ApiFailure> {
        let found: Option<Secret> =
            self.api.object("v1", "secrets", [&self.name.namespace, name]).await?;
        Ok(found.map(|secret| secret.data.unwrap_or_default()))
    }

    async fn texts(&self, name: &str) -> Result<BTreeMap<String, Zeroizing<String>>, ApiFailure> {
        let missing =
            || ApiFailure::Invalid(format!("Secret {}/{name} not found", self.name.namespace));
        let data = self.secret(name).await?.ok_or_else(missing)?.into_iter();
        let text =
            |bytes: ByteString| Zeroizing::new(String::from_utf8(bytes.0).unwrap_or_default());
        Ok(data.map(|(key, bytes)| (key, text(bytes))).collect())
    }

    pub(super) async fn token_in(&self, secret: &str, key: &str) -> Result<Token, ApiFailure> {
        let token = self.texts(secret).await?.get(key).and_then(|text| token_of(text));
        let namespace = &self.name.namespace;
        token.ok_or_else(|| {
            ApiFailure::Invalid(format!("Secret {namespace}/{secret} has no `{key}` key"))
        })
    }

    /// Returns the token for taking snapshots.
    pub(super) async fn token(&self) -> Result<Token, ApiFailure> {
        let Some((secret, key)) = &self.binding.token else {
            let message =
                "does not reference a token: set parameters.backupTokenSecretRef or spec.secret";
            return Err(ApiFailure::Invalid(format!("AppBinding {} {message}", self.name)));
        };
        self.token_in(secret, key).await
    }

    /// Adds the client certificate and CA from a TLS Secret to an endpoint.
    pub(super) async fn with_tls(
        &self,
        mut endpoint: ServerEndpoint,
        secret: Option<&str>,
    ) -> Result<ServerEndpoint, ApiFailure> {
        let Some(secret) = secret else { return Ok(endpoint) };
        let texts = self.texts(secret).await?;
        if let (Some(certificate), Some(key)) = (texts.get("tls.crt"), texts.get("tls.key")) {
            endpoint.identity = Some(Zeroizing::new([&***certificate, "\n", key].concat()));
        }
        endpoint.ca = endpoint.ca.or(texts.get("ca.crt").map(|ca| ca.to_string()));
        Ok(endpoint)
    }

    /// Returns the display name of the unsealer's Secret.
    pub(super) fn keys_location(&self) -> Option<String> {
        let Unsealer::Secret(name) = &self.binding.unsealer else { return None };
        Some(format!("the Secret {}/{name}", self.name.namespace))
    }

    /// Returns the addresses of a VaultServer's pods under its headless Service.
    pub(super) fn pods(&self, server: &VaultServer) -> Vec<String> {
        let (name, namespace) = (&server.name, &self.name.namespace);
        let pod = |number| {
            let mut url =
                self.binding.endpoint.url().ok().filter(|_| self.binding.service.is_some())?;
            url.set_host(Some(&format!("{name}-{number}.{name}-internal.{namespace}.svc"))).ok()?;
            Some(url.as_str().trim_end_matches('/').to_owned())
        };
        (0..server.replicas).filter_map(pod).collect()
    }

    /// Deletes a pod in the AppBinding's namespace.
    pub(super) async fn delete_pod(&self, name: &str) -> Result<(), ApiFailure> {
        self.api.delete_pod(&self.name.namespace, name).await
    }

    /// Reads the keys and their prefix from the unsealer's Secret. Returns `None` if it has no
    /// unseal keys.
    async fn read_keys(&self) -> Result<Option<(UnsealKeySet, Option<String>)>, ApiFailure> {
        Ok(Some(self.unsealer_entries().await?).filter(|(keys, _)| !keys.shares.is_empty()))
    }

    /// Reads all keys, the root token and their prefix from the unsealer's Secret, if there is one.
    pub(super) async fn unsealer_entries(
        &self,
    ) -> Result<(UnsealKeySet, Option<String>), ApiFailure> {
        let Unsealer::Secret(name) = &self.binding.unsealer else { return Ok(Default::default()) };
        let (place, data) = (self.keys_location().unwrap_or_default(), self.secret(name).await?);
        let (mut keys, mut prefix) = (UnsealKeySet::default(), self.binding.key_prefix.clone());
        let is_own = |name: &str| {
            self.binding.key_prefix.as_ref().is_none_or(|prefix| entry(prefix, name).is_some())
        };
        for (name, value) in data.iter().flatten().filter(|(name, _)| is_own(name)) {
            // The remaining keys may still reach the threshold.
            if let Err(error) = keys.add_named(&place, name, &value.0) {
                tracing::warn!(%error, "skipping an invalid unseal key");
            }
            let before =
                name.strip_suffix("unseal-key-0").map(|before| before.trim_end_matches('-'));
            prefix = prefix.or(before.map(str::to_owned));
        }
        Ok((keys, prefix))
    }

    pub(super) async fn keys_now(&self) -> Result<Option<UnsealKeySet>, ApiFailure> {
        Ok(self.read_keys().await?.map(|(keys, _)| keys))
    }

    /// Reads the unseal keys and their prefix, or returns a user-facing error if there are none.
    pub(super) async fn keys(&self) -> Result<(UnsealKeySet, Option<String>), String> {
        let found = self.read_keys().await.map_err(|failure| failure.to_string())?;
        found.ok_or_else(|| match (&self.binding.unsealer, self.keys_location()) {
            (_, Some(place)) => {
                format!("{place} does not exist, or has no unseal keys under the keyPrefix")
            }
            (Unsealer::Elsewhere(mode), _) => format!(
                "the unsealer stores the unseal keys in {mode}, which the agent cannot read"
            ),
            _ => format!("AppBinding {} does not specify an unsealer", self.name),
        })
    }

    /// Replaces the unseal keys in the unsealer's Secret, and keeps unrelated entries.
    pub(super) async fn put_keys(&self, file: &KeyFile) -> Result<(), ApiFailure> {
        let Unsealer::Secret(name) = &self.binding.unsealer else { return Ok(()) };
        let prefix = self.binding.key_prefix.as_ref().or(file.key_prefix.as_ref());
        let prefix = prefix.map_or("", String::as_str);
        let (connection, namespace) = (self.connection.clone(), self.name.namespace.clone());
        let place = SecretLocation { connection, namespace, name: name.clone() };
        let put = |data: &mut SecretData| {
            data.retain(|name, _| entry(prefix, name) != Some(UnsealerEntry::UnsealKey));
            let keys = file.unseal_keys_hex.iter().enumerate();
            let keys = keys.map(|(number, key)| (format!("unseal-key-{number}"), key));
            let token = file.root_token.iter().map(|token| ("root-token".to_owned(), token));
            for (rest, text) in keys.chain(token) {
                data.insert(entry_name(prefix, &rest), ByteString(text.clone().into_bytes()));
            }
        };
        AgentSecret::at(self.api.clone(), &place).update(put).await
    }
}
