//! A Secret that the agent keeps something of its own in, read and written whole: the server refuses what was
//! changed meanwhile.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ::kube::api::{GetParams, ObjectMeta, PostParams, Request};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;

use super::api::{Api, ApiFailure, Asked, Connection};

/// As long as a connection's credentials are believed to be those of its file.
const CONNECTED_MAX: Duration = Duration::from_secs(600);
/// Others may write it too, but not all the time.
const TRIES_MAX: usize = 8;

/// What a Secret holds, by key.
pub(crate) type Data = BTreeMap<String, ByteString>;

/// Where a Secret is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretPlace {
    /// How its cluster is reached.
    pub connection: Connection,
    /// Its namespace, which has to exist.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

/// A Secret of the agent's own.
pub(crate) struct OwnSecret {
    connection: Connection,
    /// And when it was connected.
    api: Mutex<(Instant, Api)>,
    url: String,
    name: String,
}

impl OwnSecret {
    /// Asks the server nothing yet.
    pub(crate) async fn connect(place: &SecretPlace) -> Result<Self, ApiFailure> {
        Ok(Self::at(Api::connect_agent(&place.connection).await?, place))
    }

    /// In a cluster that is connected already.
    pub(crate) fn at(api: Api, place: &SecretPlace) -> Self {
        let url = format!("/api/v1/namespaces/{}/secrets", place.namespace);
        let (connection, api) = (place.connection.clone(), Mutex::new((Instant::now(), api)));
        Self { connection, api, url, name: place.name.clone() }
    }

    /// Connected anew now and then: certificates and tokens of a kubeconfig are renewed in its file.
    async fn api(&self) -> Api {
        let (connected, api) = self.api.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if connected.elapsed() < CONNECTED_MAX {
            return api;
        }
        // While the file cannot be read, what was in it may still do; and keys do not follow it to another cluster.
        let newer = Api::connect_agent(&self.connection).await.ok();
        let Some(newer) = newer.filter(|newer| newer.server() == api.server()) else { return api };
        let mut kept = self.api.lock().unwrap_or_else(PoisonError::into_inner);
        *kept = (Instant::now(), newer.clone());
        newer
    }

    fn asked(verb: &'static str) -> Asked {
        Asked { verb, resource: "secrets".to_owned() }
    }

    async fn get(&self) -> Result<Option<Secret>, ApiFailure> {
        let get = || Request::new(self.url.clone()).get(&self.name, &GetParams::default());
        match self.api().await.ask(&Self::asked("get"), get).await {
            Ok(secret) => Ok(Some(secret)),
            Err(ApiFailure::NotFound) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// What it holds; nothing where it is not there.
    pub(crate) async fn read(&self) -> Result<Data, ApiFailure> {
        Ok(self.get().await?.and_then(|secret| secret.data).unwrap_or_default())
    }

    /// Changes what it holds, and makes it where it is not there. `change` is asked again where somebody else was
    /// faster, or an answer was lost: done twice it must do the same as once.
    pub(crate) async fn update(&self, change: impl Fn(&mut Data)) -> Result<(), ApiFailure> {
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
            if *data == before {
                return Ok(());
            }
            let body = serde_json::to_vec(&secret)
                .map_err(|error| ApiFailure::Invalid(error.to_string()))?;
            let parameters = PostParams::default();
            let written: Result<Secret, _> = if is_new {
                let create = || Request::new(self.url.clone()).create(&parameters, body.clone());
                self.api().await.ask(&Self::asked("create"), create).await
            } else {
                let url = || Request::new(self.url.clone());
                let replace = || url().replace(&self.name, &parameters, body.clone());
                self.api().await.ask(&Self::asked("update"), replace).await
            };
            match written {
                Ok(_) => return Ok(()),
                Err(ApiFailure::NotFound) if is_new => {
                    let problem = "its namespace does not exist: create it first";
                    return Err(ApiFailure::Invalid(problem.to_owned()));
                }
                // There since it was not, changed, or gone.
                Err(failure @ (ApiFailure::Conflict(_) | ApiFailure::NotFound)) => last = failure,
                Err(failure) => return Err(failure),
            }
        }
        Err(last)
    }
}
