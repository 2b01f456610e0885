//! Access to NeuVector's controller pods and Secrets through the Kubernetes API. Object names
//! follow the vendor's Helm chart.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use neuvector_format::{NeuVectorVersion, SECRET_NAME, StoreSecret};
use proto::env::Net;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use source_http::{ServerEndpoint, ServerError, SnapshotAttemptError};
use source_kubernetes::vendor::{NEUVECTOR_LABELS, NEUVECTOR_WORKLOAD};
use source_kubernetes::{
    AgentSecret, ApiFailure, KindName, KubeApi, KubeConnection, ObjectName, SecretData,
    SecretLocation,
};
use zeroize::Zeroizing;

use super::api::Controller;

pub(super) const DEFAULT_NAMESPACE: &str = "neuvector";
pub(super) const CERTIFICATE_SECRET: &str = "neuvector-controller-secret";
pub(super) const BOOTSTRAP_SECRET: &str = "neuvector-bootstrap-secret";
/// API group of NeuVector's custom resources.
pub(super) const GROUP: &str = "neuvector.com";
/// Name of the ConfigMap and Secret that hold the initial configuration.
pub(super) const INIT: &str = "neuvector-init";
pub(super) const CUSTOM_RULES: &str = "neuvector-custom-rules";
const PORT: u16 = 10443;
/// Maximum number of pinned certificates.
const CERTIFICATES_MAX: usize = 8;
/// The next step if the controllers present a certificate that is not trusted.
pub(super) const UNTRUSTED_REMEDY: &str = "restart the controllers one at a time so that they load \
    the certificate from their Secret: `kubectl rollout restart -n NAMESPACE \
    deploy/neuvector-controller-pod`. If a CA issues it, set `ca` and `server_name` in agent.toml, \
    or pass --neuvector-ca to a restore";

/// Settings for locating and authenticating the controllers.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct ControllerAccess {
    pub(super) namespace: String,
    /// Controller addresses. If empty, the pod addresses are used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) addresses: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) certificate_secret: Option<String>,
    /// CA certificate in PEM format. If `None`, the certificate in `certificate_secret` is pinned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ca: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) server_name: Option<String>,
    /// Certificates that `certificate_secret` has held and that pods may still use, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) certificates: Vec<String>,
}

/// A controller pod.
pub(super) struct ControllerPod {
    pub(super) uid: String,
    /// `None` while the pod is not ready or is terminating.
    pub(super) address: Option<String>,
    pub(super) made: Option<Timestamp>,
    /// Version parsed from the image tag.
    pub(super) release: Option<NeuVectorVersion>,
}

impl ControllerPod {
    fn of(pod: &Value) -> Self {
        let list = |of: &Value| of.as_array().cloned().unwrap_or_default();
        let is_ready = |of: &Value| of["type"] == "Ready" && of["status"] == "True";
        let runs = pod["metadata"]["deletionTimestamp"].is_null()
            && list(&pod["status"]["conditions"]).iter().any(is_ready);
        let containers = list(&pod["spec"]["containers"]);
        let own = containers.iter().find(|of| of["name"] == NEUVECTOR_WORKLOAD);
        let own = own.or(containers.first()).cloned().unwrap_or_default();
        let port = list(&own["env"]).into_iter().find(|of| of["name"] == "CTRL_SERVER_PORT");
        let port = port.and_then(|port| port["value"].as_str()?.parse().ok()).unwrap_or(PORT);
        let ip = pod["status"]["podIP"].as_str().and_then(|ip| ip.parse().ok()).filter(|_| runs);
        Self {
            uid: pod["metadata"]["uid"].as_str().unwrap_or_default().to_owned(),
            address: ip.map(|ip| format!("https://{}", std::net::SocketAddr::new(ip, port))),
            made: pod["metadata"]["creationTimestamp"].as_str().and_then(|at| at.parse().ok()),
            release: own["image"].as_str().and_then(NeuVectorVersion::of_image),
        }
    }
}

/// The store Secret as read from the cluster.
pub(super) struct LiveSecret {
    pub(super) secret: StoreSecret,
    /// Time of the last write.
    pub(super) written: Option<Timestamp>,
}

/// A NeuVector installation and the connection to its cluster.
pub(super) struct NeuVectorCluster {
    pub(super) api: KubeApi,
    pub(super) connection: KubeConnection,
    pub(super) route: ControllerAccess,
    /// Forwards the controllers' ports if they are unreachable, for a restore from outside the cluster.
    pub(super) net: Option<Arc<dyn Net>>,
}

impl NeuVectorCluster {
    pub(super) async fn of_agent(
        connection: KubeConnection,
        route: ControllerAccess,
    ) -> Result<Self, ApiFailure> {
        Ok(Self { api: KubeApi::connect_agent(&connection).await?, connection, route, net: None })
    }

    pub(super) async fn pods(&self) -> Result<Vec<ControllerPod>, ApiFailure> {
        let pods = self.api.pods(&self.route.namespace, NEUVECTOR_LABELS).await?;
        // An evicted pod stays in the list, but never runs again.
        let pods = pods.iter().filter(|pod| pod["status"]["phase"] != "Failed");
        Ok(pods.map(ControllerPod::of).collect())
    }

    pub(super) async fn delete_pods(&self) -> Result<(), ApiFailure> {
        self.api.delete_pods(&self.route.namespace, NEUVECTOR_LABELS).await
    }

    /// Returns whether the controller Deployment exists and is not scaled to zero.
    pub(super) async fn is_deployed(&self) -> Result<bool, ApiFailure> {
        let name = [&*self.route.namespace, NEUVECTOR_WORKLOAD];
        let found: Option<Value> = self.api.object("apps/v1", "deployments", name).await?;
        Ok(found.is_some_and(|deployment| deployment["spec"]["replicas"] != 0))
    }

    /// Returns whether the initial configuration is known to exist.
    pub(super) async fn has_init(&self) -> bool {
        let map = self.api.object::<Value>("v1", "configmaps", [&self.route.namespace, INIT]).await;
        matches!(map, Ok(Some(_))) || matches!(self.secret(INIT).await, Ok(Some(_)))
    }

    /// Returns clients for the ready controllers. Configured addresses replace the pod addresses,
    /// but at least one pod must be ready.
    pub(super) async fn controllers(
        &self,
        pods: &[ControllerPod],
    ) -> Result<Vec<Controller>, SnapshotAttemptError> {
        let ready: Vec<String> = pods.iter().filter_map(|pod| pod.address.clone()).collect();
        if ready.is_empty() {
            return Ok(Vec::new());
        }
        let ControllerAccess { addresses, ca, server_name, .. } = self.route.clone();
        let pin = if ca.is_none() { Some(self.certificates(pods).await?.concat()) } else { None };
        let net = self.net.clone();
        let endpoint = ServerEndpoint { ca, server_name, pin, net, ..ServerEndpoint::default() };
        let mut controllers = Vec::new();
        for address in if addresses.is_empty() { ready } else { addresses } {
            controllers.push(Controller::new(&endpoint.at(&address)).await?);
        }
        Ok(controllers)
    }

    /// Returns the error message for the case that no controller is ready.
    pub(super) fn no_ready_pod_message(&self) -> String {
        let namespace = &self.route.namespace;
        format!("no pod with the label {NEUVECTOR_LABELS} is ready in namespace {namespace}")
    }

    async fn secret(&self, name: &str) -> Result<Option<Secret>, ApiFailure> {
        self.api.object("v1", "secrets", [&self.route.namespace, name]).await
    }

    async fn text(
        &self,
        name: &str,
        keys: &[&str],
    ) -> Result<Option<Zeroizing<String>>, ApiFailure> {
        let mut data = self.secret(name).await?.and_then(|secret| secret.data).unwrap_or_default();
        let bytes = keys.iter().find_map(|key| data.remove(*key));
        Ok(bytes.and_then(|bytes| String::from_utf8(bytes.0).ok()).map(Zeroizing::new))
    }

    /// Returns the certificates to pin. The chart mounts the Secret by `subPath`, so a pod keeps its
    /// certificate after a renewal. Earlier certificates are therefore trusted until every pod is
    /// newer than the Secret.
    pub(super) async fn certificates(
        &self,
        pods: &[ControllerPod],
    ) -> Result<Vec<String>, SnapshotAttemptError> {
        let name = self.route.certificate_secret.as_deref().unwrap_or(CERTIFICATE_SECRET);
        let secret = self.secret(name).await.map_err(kube_error)?.unwrap_or_default();
        let current = ["ssl-cert.pem", "tls.crt", "tls.pem"]
            .iter()
            .find_map(|key| first_certificate(&secret.data.as_ref()?.get(*key)?.0));
        let current = current.ok_or_else(|| {
            ServerError::Config(format!(
                "cannot verify the NeuVector controllers, because Secret {}/{name} is missing or \
                 has no certificate. Set `certificate_secret` to their TLS Secret, or `ca` to \
                 their CA certificate. If they have neither, create the Secret with the keys \
                 ssl-cert.pem and ssl-cert.key, and mount both files in /etc/neuvector/certs of \
                 the controllers (see \"TLS certificates\" in docs/neuvector.md)",
                self.route.namespace
            ))
        })?;
        let written = last_write(&secret);
        let mut all = match pods.iter().any(|pod| pod.made <= written) {
            true => self.route.certificates.clone(),
            false => Vec::new(),
        };
        if !all.contains(&current) {
            all.push(current);
        }
        // Long-running pods use the oldest certificates, and restarted pods the newest.
        if all.len() > CERTIFICATES_MAX {
            all.remove(CERTIFICATES_MAX / 2);
        }
        Ok(all)
    }

    /// Returns the `admin` password of a new installation.
    pub(super) async fn bootstrap_password(&self) -> Result<Option<Zeroizing<String>>, ApiFailure> {
        self.text(BOOTSTRAP_SECRET, &["bootstrapPassword"]).await
    }

    pub(super) async fn store_secret(&self) -> Result<Option<LiveSecret>, ApiFailure> {
        Ok(self.secret(SECRET_NAME).await?.map(|found| {
            let written = last_write(&found);
            LiveSecret { secret: of_data(&found.data.unwrap_or_default()), written }
        }))
    }

    /// Adds keys to the store Secret.
    ///
    /// If a key number already holds a different key, `keys` replace all existing keys when
    /// `may_replace` is set. Otherwise nothing is written and the conflicting number is returned.
    pub(super) async fn put_keys(
        &self,
        keys: &StoreSecret,
        may_replace: bool,
    ) -> Result<Result<(), u32>, ApiFailure> {
        let (connection, namespace) = (self.connection.clone(), self.route.namespace.clone());
        let place = SecretLocation { connection, namespace, name: SECRET_NAME.to_owned() };
        let clash = std::cell::Cell::new(None);
        let put = |data: &mut SecretData| {
            clash.set(of_data(data).union(keys).err());
            match clash.get() {
                Some(_) if may_replace => data.clear(),
                Some(_) => return,
                None => {}
            }
            data.extend(
                keys.keys().map(|(number, key)| (number.to_string(), ByteString(key.into()))),
            );
        };
        AgentSecret::at(self.api.clone(), &place).update(put).await?;
        Ok(clash.get().filter(|_| !may_replace).map_or(Ok(()), Err))
    }
}

fn last_write(secret: &Secret) -> Option<Timestamp> {
    let managers = secret.metadata.managed_fields.iter().flatten();
    let times = managers.filter_map(|manager| manager.time.as_ref());
    times.chain(&secret.metadata.creation_timestamp).map(|at| at.0).max()
}

/// Returns the first certificate of a PEM file, without its chain or any private key.
fn first_certificate(pem: &[u8]) -> Option<String> {
    let [begin, end] = ["-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"];
    let body = std::str::from_utf8(pem).ok()?.split_once(begin)?.1.split_once(end)?.0;
    Some(format!("{begin}{body}{end}\n"))
}

fn of_data(data: &SecretData) -> StoreSecret {
    StoreSecret::of(data.iter().map(|(name, bytes)| (name.as_str(), &bytes.0[..])))
}

/// Converts the error of a Kubernetes API request.
pub(crate) fn kube_error(failure: ApiFailure) -> SnapshotAttemptError {
    SnapshotAttemptError::Other(failure.code(), failure.to_string())
}

/// Returns the name under which NeuVector records a custom resource in its configuration.
pub(super) fn record_name(object: &ObjectName) -> String {
    let namespace = object.namespace.as_deref().unwrap_or("default");
    format!("{}-{namespace}-{}", object.kind.kind, object.name)
}

/// Returns every object that may have this [`record_name`], because namespaces can contain hyphens.
pub(super) fn objects_of_record(record: &str) -> Vec<ObjectName> {
    let Some((kind, rest)) = record.split_once('-') else { return Vec::new() };
    let namespaced = rest.match_indices('-').map(|(at, _)| (Some(&rest[..at]), &rest[at + 1..]));
    let names = namespaced.chain(rest.strip_prefix("default-").map(|name| (None, name)));
    let object = |(namespace, name): (Option<&str>, &str)| ObjectName {
        kind: KindName::new(GROUP, kind),
        namespace: namespace.map(str::to_owned),
        name: name.to_owned(),
    };
    names.map(object).collect()
}
