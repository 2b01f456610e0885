//! The Kubernetes objects through which the pods of a release coordinate.

use proto::ApiError;
use source_kubernetes::{
    AgentSecret, ApiFailure, KubeApi, KubeConnection, NamespaceObjects, SecretData, SecretLocation,
};

use super::config::POLICY_FILE;
use super::handoff::{HANDOFF, ONE_TIME_KEY};
use crate::access::login::helm_chart::{BLOCKED, Entries, PodConfig, encode_blocker, entries_of};
use crate::{Error, Result};

/// Key of the fleet ID in the fleet ConfigMap.
pub(super) const FLEET_ID: &str = "id";
/// Key of the digest of the last applied policy file in the fleet ConfigMap.
pub(super) const APPLIED_POLICY: &str = "applied-policy";
/// Key of the first admin's token in the bootstrap Secret.
pub(super) const LOGIN: &str = "login";
/// Key that replaces [`LOGIN`] once the token was used.
pub(super) const LOGIN_USED: &str = "login-used";
/// Prefix of the bootstrap Secret's keys for pods that want to join. The pod name follows.
pub(crate) const JOIN_PREFIX: &str = "join.";
/// The value with which a pod reports that its volume is empty.
pub(super) const REQUESTED: &str = "requested";
/// The leader's response to a pod whose name still belongs to a coordinator.
pub(super) const STILL_MEMBER: &str = "still-member";

/// A client for the objects of one release.
pub(super) struct ReleaseObjects {
    objects: NamespaceObjects,
    bootstrap: AgentSecret,
    name: String,
    owner: String,
}

/// Converts a failure. The usual advice about permissions is meant for agents.
fn explain(failure: ApiFailure) -> Error {
    match &failure {
        ApiFailure::Forbidden { verb, resource } => Error::new(
            failure.code(),
            format!(
                "the pod's ServiceAccount may not {verb} {resource}: check that the chart's Role, \
                 RoleBinding and bootstrap Secret exist"
            ),
        ),
        _ => failure.into(),
    }
}

impl ReleaseObjects {
    /// Creates a client with the pod's ServiceAccount. Sends no request.
    pub(super) async fn connect(config: &PodConfig) -> Result<Self> {
        let connection = KubeConnection::default();
        let api = KubeApi::connect_agent(&connection).await?;
        let (namespace, name) = (config.namespace.clone(), format!("{}-bootstrap", config.name));
        Ok(Self {
            objects: NamespaceObjects::new(api.clone(), namespace.clone()),
            bootstrap: AgentSecret::at(api, &SecretLocation { connection, namespace, name }),
            name: config.name.clone(),
            owner: config.peers_service(),
        })
    }

    /// Returns the name of the ConfigMap that records the fleet.
    pub(super) fn fleet_record_name(&self) -> String {
        format!("{}-fleet", self.name)
    }

    /// Returns the fleet ConfigMap's data, or `None` if no fleet is recorded.
    pub(super) async fn fleet_record(&self) -> Result<Option<Entries>> {
        self.objects.config_map(&self.fleet_record_name()).await.map_err(explain)
    }

    /// Sets a key in the fleet ConfigMap.
    pub(super) async fn record(&self, key: &str, value: &str) -> Result<()> {
        let name = self.fleet_record_name();
        self.objects.set_config_map_key(&name, &self.owner, key, value).await.map_err(explain)
    }

    /// Returns the current policy file. A mounted copy could be older on one pod than on another.
    pub(super) async fn policy(&self) -> Result<Option<String>> {
        let data = self.objects.config_map(&self.name).await.map_err(explain)?;
        Ok(data.and_then(|mut data| data.remove(POLICY_FILE)))
    }

    /// Returns the current number of replicas. While the release scales up, a running pod's own
    /// configuration still has the previous number.
    pub(super) async fn replicas(&self) -> Result<Option<usize>> {
        #[derive(serde::Deserialize)]
        struct Size {
            replicas: usize,
        }
        let data = self.objects.config_map(&self.name).await.map_err(explain)?;
        let size = data.and_then(|data| serde_json::from_str::<Size>(data.get("pod.json")?).ok());
        Ok(size.map(|size| size.replicas))
    }

    /// Returns the address of a pod's load balancer, if it has one yet.
    pub(super) async fn load_balancer_address(&self, pod: &str) -> Result<Option<String>> {
        self.objects.load_balancer_address(pod).await.map_err(explain)
    }

    /// Returns the bootstrap Secret's data.
    pub(super) async fn bootstrap(&self) -> Result<Entries> {
        self.bootstrap.read().await.map(entries_of).map_err(explain)
    }

    /// Publishes the reason why the fleet is not initialized, unless `bootstrap` already has it.
    pub(super) async fn set_blocker(
        &self,
        bootstrap: &Entries,
        reason: Option<&ApiError>,
    ) -> Result<()> {
        let value = reason.map(encode_blocker);
        if bootstrap.get(BLOCKED) == value.as_ref() {
            return Ok(());
        }
        self.set_bootstrap(BLOCKED, value.as_deref()).await
    }

    /// Publishes or withdraws the key for `fleet recover`, unless `bootstrap` already matches. Removes
    /// any handoff for the previous key in the same update.
    pub(super) async fn set_one_time_key(
        &self,
        bootstrap: &Entries,
        key: Option<&str>,
    ) -> Result<()> {
        if bootstrap.get(ONE_TIME_KEY).map(String::as_str) == key {
            return Ok(());
        }
        let change = |data: &mut SecretData| {
            data.remove(HANDOFF);
            match key {
                Some(key) => data.entry(ONE_TIME_KEY.to_owned()).or_default().0 = key.into(),
                None => drop(data.remove(ONE_TIME_KEY)),
            }
        };
        self.bootstrap.update(change).await.map_err(explain)
    }

    /// Sets a key of the bootstrap Secret, or removes it if `value` is `None`.
    pub(super) async fn set_bootstrap(&self, key: &str, value: Option<&str>) -> Result<()> {
        let change = |data: &mut SecretData| match value {
            Some(value) => data.entry(key.to_owned()).or_default().0 = value.into(),
            None => drop(data.remove(key)),
        };
        self.bootstrap.update(change).await.map_err(explain)
    }
}
