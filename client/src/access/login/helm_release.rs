//! Accesses the objects of a coordinator release from a user's machine, for `login` and
//! `fleet recover`.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use proto_types::{Code, FleetId};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use source_kubernetes::api::port_forward::is_dns_label;
use source_kubernetes::{
    AgentSecret, ApiFailure, KubeApi, NamespaceObjects, SecretData, SecretLocation,
};
use zeroize::Zeroizing;

use crate::access::login::helm_chart::{BLOCKED, Entries, PodConfig, decode_blocker, entries_of};
use crate::access::tokens::enroll::EnrollToken;
use crate::connection::port_forward::PortForwardConfig;
use crate::{Error, Result};

/// The state of the first admin's token in the bootstrap Secret.
pub(super) enum BootstrapState {
    /// The leader has not written a token yet.
    Empty,
    /// The pods do not initialize a fleet, for this reason.
    Blocked(Error),
    Token(EnrollToken),
    /// The fleet already has a user.
    Used,
}

/// A Secret or a ConfigMap.
#[derive(Deserialize)]
struct DataObject {
    #[serde(default)]
    data: BTreeMap<String, String>,
}

impl DataObject {
    fn into_bootstrap_state(mut self) -> Result<BootstrapState> {
        if self.data.contains_key("login-used") {
            return Ok(BootstrapState::Used);
        }
        let encoded = self.data.remove("login").filter(|encoded| !encoded.is_empty());
        let Some(encoded) = encoded.map(Zeroizing::new) else {
            let reason = self.data.get(BLOCKED).and_then(|it| BASE64_STANDARD.decode(it).ok());
            let reason = reason.map(|bytes| decode_blocker(&String::from_utf8_lossy(&bytes)));
            return Ok(reason.map_or(BootstrapState::Empty, BootstrapState::Blocked));
        };
        let text = Zeroizing::new(BASE64_STANDARD.decode(&*encoded).unwrap_or_default());
        EnrollToken::from_text(str::from_utf8(&text).unwrap_or_default()).map(BootstrapState::Token)
    }
}

/// A release of the coordinator chart.
pub(crate) struct HelmRelease {
    api: KubeApi,
    bootstrap: AgentSecret,
    namespace: String,
    /// The full name, which is the prefix of the names of its objects.
    name: String,
    /// The namespace and cluster, for messages.
    location: String,
}

impl HelmRelease {
    /// Creates a client for `cluster`, or for the cluster of the current pod. Sends no request.
    pub(crate) async fn connect(
        cluster: Option<&PortForwardConfig>,
        namespace: &str,
        name: &str,
    ) -> Result<Self> {
        for (flag, value) in [("--namespace", namespace), ("--name", name)] {
            if !is_dns_label(value) {
                return Err(Error::usage(format!("{flag}: {value:?} is not a valid name"))
                    .with_flags_in(flag)
                    .with_remedy("use up to 63 lowercase letters, digits and hyphens"));
            }
        }
        let connection = cluster.map(PortForwardConfig::connection).unwrap_or_default();
        let context = cluster.map(|cluster| format!(" of context {}", cluster.context));
        let api = KubeApi::connect(&connection).await?;
        let secret = SecretLocation {
            connection,
            namespace: namespace.to_owned(),
            name: format!("{name}-bootstrap"),
        };
        Ok(Self {
            bootstrap: AgentSecret::at(api.clone(), &secret),
            api,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            location: format!("namespace {namespace}{}", context.unwrap_or_default()),
        })
    }

    async fn get<T: DeserializeOwned>(&self, kind: &str, name: &str) -> Result<Option<T>> {
        let plural = format!("{}s", kind.to_lowercase());
        let object = self.api.object("v1", &plural, [&self.namespace, name]).await;
        object.map_err(|failure| match failure {
            ApiFailure::Forbidden { .. } => Error::new(
                Code::PermissionDenied,
                format!("cannot read {kind} {name} in {}: no permission", self.location),
            )
            .with_remedy(format!(
                "ask for `get` on this {kind}, or ask a strongroom admin for a token from \
                 `strongroom user add`"
            )),
            other => Error::from(other).during(&format!("cannot read {kind} {name}")),
        })
    }

    /// Returns the fleet ID, or `None` if the fleet has not been initialized.
    pub(crate) async fn fleet(&self) -> Result<Option<FleetId>> {
        let object = self.get::<DataObject>("ConfigMap", &format!("{}-fleet", self.name)).await?;
        Ok(object.and_then(|object| object.data.get("id")?.trim().parse().ok()))
    }

    /// Reads the bootstrap Secret. Fails if it does not exist, because the chart creates it.
    pub(super) async fn bootstrap_state(&self) -> Result<BootstrapState> {
        let name = format!("{}-bootstrap", self.name);
        let Some(secret) = self.get::<DataObject>("Secret", &name).await? else {
            let message = format!("Secret {name} does not exist in {}", self.location);
            return Err(Error::new(Code::NothingMatches, message).with_remedy(
                "check --namespace, --name and --context; `helm get notes RELEASE` prints the \
                 login command of a release",
            ));
        };
        secret.into_bootstrap_state().map_err(|error| {
            error
                .during(&format!("cannot use the key `login` of Secret {name}"))
                .with_remedy("remove the key, so that the leader writes a new token")
        })
    }

    /// Reads the pods' configuration. Fails if the chart is not installed.
    pub(crate) async fn pod_config(&self) -> Result<PodConfig> {
        let object = self.get::<DataObject>("ConfigMap", &self.name).await?;
        let Some(text) = object.and_then(|mut object| object.data.remove("pod.json")) else {
            let message = format!("{} has no coordinator release {}", self.location, self.name);
            return Err(Error::new(Code::NothingMatches, message).with_remedy(
                "install the chart with the lost release's values and without --wait, or check \
                 --namespace, --name and --context",
            ));
        };
        serde_json::from_str(&text).map_err(|error| {
            let message = format!("cannot read pod.json in ConfigMap {}: {error}", self.name);
            Error::new(Code::InvalidConfig, message)
                .with_remedy("use a CLI of the same version as the coordinator chart")
        })
    }

    /// Returns whether a pod runs a coordinator. A pod that waits fails its startup probe.
    pub(crate) async fn is_coordinator_running(&self, pod: &str) -> Result<bool> {
        let pod = self.get::<Value>("Pod", pod).await?.unwrap_or_default();
        let mut containers = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
        let has_started = containers.any(|it| it["name"] == "coordinator" && it["started"] == true);
        Ok(has_started && pod["metadata"]["deletionTimestamp"].is_null())
    }

    /// Returns the address of a pod's load balancer, if it has one yet.
    pub(crate) async fn load_balancer_address(&self, pod: &str) -> Result<Option<String>> {
        let objects = NamespaceObjects::new(self.api.clone(), self.namespace.clone());
        objects.load_balancer_address(pod).await.map_err(|failure| self.explain(failure))
    }

    /// Returns the bootstrap Secret's data.
    pub(crate) async fn bootstrap(&self) -> Result<Entries> {
        self.bootstrap.read().await.map(entries_of).map_err(|failure| self.explain(failure))
    }

    /// Updates the bootstrap Secret. `change` runs again after a concurrent write.
    pub(crate) async fn update_bootstrap(&self, change: impl Fn(&mut SecretData)) -> Result<()> {
        self.bootstrap.update(change).await.map_err(|failure| self.explain(failure))
    }

    /// Converts a failure. The usual advice about permissions is meant for agents.
    fn explain(&self, failure: ApiFailure) -> Error {
        let ApiFailure::Forbidden { verb, resource } = &failure else { return failure.into() };
        let message = format!("cannot {verb} {resource} in {}: no permission", self.location);
        Error::new(Code::PermissionDenied, message)
            .with_remedy("use the kubeconfig of an admin of that namespace")
    }

    pub(super) fn token_used_error(&self) -> Error {
        let message = format!(
            "cannot log in as the first admin in {}: the token has already been used",
            self.location
        );
        Error::new(Code::PermissionDenied, message).with_remedy(
            "ask an admin for a token from `strongroom user add NAME --role ROLE`, then run \
             `strongroom login TOKEN`. If no admin is left, repeat this command with --shares",
        )
    }

    pub(super) fn timeout_error(&self) -> Error {
        let Self { name, namespace, location, .. } = self;
        let message = format!(
            "the coordinators did not offer a login through Secret {name}-bootstrap in {location} \
             within a minute"
        );
        Error::new(Code::Unavailable, message).with_remedy(format!(
            "check `kubectl get pods -n {namespace}` and `kubectl logs -n {namespace} {name}-0`, \
             then run this command again"
        ))
    }
}

#[cfg(test)]
mod tests {
    use proto_types::KeyFingerprint;
    use proto_types::env::SystemRandom;

    use super::*;
    use crate::access::tokens::enroll::TokenKind;

    fn state(key: &str, value: &str) -> Result<BootstrapState> {
        let data = BTreeMap::from([(key.to_owned(), BASE64_STANDARD.encode(value))]);
        DataObject { data }.into_bootstrap_state()
    }

    #[test]
    fn secret_keys_determine_the_bootstrap_state() {
        let fleet: FleetId = "01".repeat(16).parse().unwrap();
        let recovery: KeyFingerprint = "02".repeat(32).parse().unwrap();
        let addresses = ["sr-0.backup.svc:7401".to_owned()];
        let kind = TokenKind::Operator;
        let token =
            EnrollToken::generate(kind, fleet, [3; 32], recovery, &addresses, &SystemRandom);
        let found = state("login", &token.unwrap().to_text());
        assert!(matches!(found, Ok(BootstrapState::Token(token)) if token.fleet == fleet));
        assert!(matches!(state("login-used", ""), Ok(BootstrapState::Used)));
        assert!(matches!(state("join.sr-1", "x"), Ok(BootstrapState::Empty)));
        assert!(state("login", "damaged").is_err());
        for code in [Code::WrongFleet, Code::Unavailable] {
            let Ok(BootstrapState::Blocked(reason)) = state(BLOCKED, &format!("{code}: a: b"))
            else {
                panic!("{code}")
            };
            assert_eq!((reason.code(), reason.message()), (code, "a: b"));
        }
    }
}
