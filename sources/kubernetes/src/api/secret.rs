//! Reads and updates a Kubernetes Secret in which the agent stores its own data, using optimistic
//! concurrency.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ::kube::api::{GetParams, ObjectMeta, PostParams, Request};
use backup::source::SecretLocation;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde_json::Value;

use super::{ApiFailure, KubeApi, RequestDescription};
use crate::{KindName, KubeConnection};

/// Maximum age of a client before its credentials are reloaded from the kubeconfig.
const CLIENT_AGE_MAX: Duration = Duration::from_secs(600);
/// Maximum number of update attempts under concurrent writes.
const TRIES_MAX: usize = 8;

/// The label of the Secrets that hold an agent's identity or cluster key. They are neither backed up
/// nor restored as objects, because that would clone the agent or overwrite a newer key.
pub(crate) const AGENT_SECRET_LABEL: &str = "strongroom.internal/agent-secret";

/// The entry of an agent's identity Secret in which an admin can deliver an enrollment token.
pub const TOKEN_ENTRY: &str = "token";

/// Returns whether an object is a Secret with [`AGENT_SECRET_LABEL`].
pub(crate) fn is_agent_secret(kind: &KindName, object: &Value) -> bool {
    kind.is("", "Secret") && object["metadata"]["labels"][AGENT_SECRET_LABEL].is_string()
}

/// A Secret's data, by key.
pub type Data = BTreeMap<String, ByteString>;

/// A Secret that the agent owns.
pub struct AgentSecret {
    connection: KubeConnection,
    /// The client with its creation time.
    api: Mutex<(Instant, KubeApi)>,
    url: String,
    name: String,
    /// Whether updates set [`AGENT_SECRET_LABEL`].
    is_labeled: bool,
}

impl AgentSecret {
    /// Creates the client. Sends no request.
    #[proto::boxed]
    pub async fn connect(place: &SecretLocation) -> Result<Self, ApiFailure> {
        Ok(Self::at(KubeApi::connect_agent(&place.connection).await?, place))
    }

    /// Uses an existing client.
    pub fn at(api: KubeApi, place: &SecretLocation) -> Self {
        let url = format!("/api/v1/namespaces/{}/secrets", place.namespace);
        let (connection, api) = (place.connection.clone(), Mutex::new((Instant::now(), api)));
        Self { connection, api, url, name: place.name.clone(), is_labeled: false }
    }

    /// Makes every update label the Secret, so that no agent backs it up.
    #[must_use]
    pub fn excluded_from_backups(self) -> Self {
        Self { is_labeled: true, ..self }
    }

    /// Returns the UID of the `kube-system` namespace in the Secret's cluster.
    #[proto::boxed]
    pub async fn cluster_uid(&self) -> Result<String, ApiFailure> {
        self.api().await.cluster_uid().await
    }

    /// Returns the client, recreating it periodically because a kubeconfig's certificates and
    /// tokens are rotated in place.
    async fn api(&self) -> KubeApi {
        let (connected, api) = self.api.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if connected.elapsed() < CLIENT_AGE_MAX {
            return api;
        }
        // Keep the old client if the kubeconfig is unreadable, or if it now names another server,
        // which must not receive the keys.
        let newer = KubeApi::connect_agent(&self.connection).await.ok();
        let Some(newer) = newer.filter(|newer| newer.server() == api.server()) else { return api };
        let mut kept = self.api.lock().unwrap_or_else(PoisonError::into_inner);
        *kept = (Instant::now(), newer.clone());
        newer
    }

    fn describe_request(verb: &'static str) -> RequestDescription {
        RequestDescription { verb, resource: "secrets".to_owned() }
    }

    async fn get(&self) -> Result<Option<Secret>, ApiFailure> {
        let get = || Request::new(self.url.clone()).get(&self.name, &GetParams::default());
        match self.api().await.request(&Self::describe_request("get"), get).await {
            Ok(secret) => super::typed(secret),
            Err(ApiFailure::NotFound) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Returns the Secret's data, which is empty if the Secret does not exist.
    #[proto::boxed]
    pub async fn read(&self) -> Result<Data, ApiFailure> {
        Ok(self.get().await?.and_then(|secret| secret.data).unwrap_or_default())
    }

    /// Updates the Secret, creating it if necessary. `change` must be idempotent, because it runs
    /// again after a conflict or a lost response.
    pub async fn update(&self, change: impl Fn(&mut Data)) -> Result<(), ApiFailure> {
        let mut last =
            ApiFailure::Conflict("the Secret keeps being modified concurrently".to_owned());
        for _ in 0..TRIES_MAX {
            let found = self.get().await?;
            let is_new = found.is_none();
            let mut secret = found.unwrap_or_else(|| Secret {
                metadata: ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() },
                type_: Some("Opaque".to_owned()),
                ..Secret::default()
            });
            let data = secret.data.get_or_insert_default();
            let before = data.clone();
            change(data);
            let lacked_label = self.is_labeled && {
                let labels = secret.metadata.labels.get_or_insert_default();
                labels.insert(AGENT_SECRET_LABEL.to_owned(), "true".to_owned()).is_none()
            };
            if *data == before && (is_new || !lacked_label) {
                return Ok(());
            }
            let body = serde_json::to_vec(&secret)
                .map_err(|error| ApiFailure::Invalid(error.to_string()))?;
            let parameters = PostParams::default();
            let written = if is_new {
                let create = || Request::new(self.url.clone()).create(&parameters, body.clone());
                self.api().await.request(&Self::describe_request("create"), create).await
            } else {
                let url = || Request::new(self.url.clone());
                let replace = || url().replace(&self.name, &parameters, body.clone());
                self.api().await.request(&Self::describe_request("update"), replace).await
            };
            match written {
                Ok(_) => return Ok(()),
                Err(ApiFailure::NotFound) if is_new => {
                    let problem = "its namespace does not exist: create it first";
                    return Err(ApiFailure::Invalid(problem.to_owned()));
                }
                // The Secret was created, modified or deleted concurrently.
                Err(failure @ (ApiFailure::Conflict(_) | ApiFailure::NotFound)) => last = failure,
                Err(failure) => return Err(failure),
            }
        }
        Err(last)
    }
}
