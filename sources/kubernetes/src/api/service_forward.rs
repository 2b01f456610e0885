//! Reaches Service names and pod IPs from outside their cluster, by port forwarding.

use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ::kube::Api;
use ::kube::api::ListParams;
use k8s_openapi::api::core::v1::{Pod, Service};
use proto::env::{BoxFuture, Connection, Listener, Net};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::port_forward::{PodAddress, forward, is_dns_label};
use super::{ApiFailure, KubeApi, RequestDescription, failure_of};

/// How long to try a direct connection. The port forward must fit into the same request timeout.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The DNS name of a Service, or of one pod behind a headless Service.
#[derive(Debug, PartialEq, Eq)]
pub struct ServiceHost<'a> {
    pub namespace: &'a str,
    pub service: &'a str,
    pub pod: Option<&'a str>,
}

impl<'a> ServiceHost<'a> {
    /// Parses `[POD.]SERVICE.NAMESPACE.svc[.DOMAIN]`.
    pub fn parse(host: &'a str) -> Option<Self> {
        let labels: Vec<&str> = host.trim_end_matches('.').split('.').collect();
        let (pod, service, namespace) = match labels[..] {
            [service, namespace, "svc", ..] => (None, service, namespace),
            [pod, service, namespace, "svc", ..] => (Some(pod), service, namespace),
            _ => return None,
        };
        labels.into_iter().all(is_dns_label).then_some(Self { namespace, service, pod })
    }
}

/// A network that forwards connections to Service names and pod IPs, and opens all others directly.
pub struct ServiceForwarder {
    api: KubeApi,
    /// The namespace in which pod IPs are looked up.
    namespace: String,
    /// Whether to try a direct connection first. A successful port forward clears it.
    tries_direct: AtomicBool,
}

impl ServiceForwarder {
    pub fn new(api: KubeApi, namespace: &str, tries_direct: bool) -> Self {
        Self { api, namespace: namespace.to_owned(), tries_direct: tries_direct.into() }
    }

    async fn pods(&self, namespace: &str, filter: ListParams) -> Result<Vec<Value>, ApiFailure> {
        let request = RequestDescription { verb: "list", resource: format!("pods ({namespace})") };
        let pods = Api::<Pod>::namespaced(self.api.client().clone(), namespace);
        let found = pods.list(&filter).await.map_err(|error| failure_of(error, &request))?;
        Ok(found.items.iter().map(|pod| json!(pod)).collect())
    }

    /// Returns the pod behind an address, or `None` if the address is outside the cluster.
    async fn resolve(&self, address: &str) -> Result<Option<PodAddress>, ApiFailure> {
        let Some((host, Ok(port))) = address.rsplit_once(':').map(|it| (it.0, it.1.parse::<u16>()))
        else {
            return Ok(None);
        };
        if let Ok(ip) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
            let filter = ListParams::default().fields(&format!("status.podIP={ip}"));
            let mut pods = self.pods(&self.namespace, filter).await?;
            // Other pods and the node itself can have such a pod's IP.
            pods.retain(|pod| pod["spec"]["hostNetwork"] != true);
            return Ok(choose_pod(&self.namespace, &pods, &json!(port)));
        }
        let Some(ServiceHost { namespace, service, pod }) = ServiceHost::parse(host) else {
            return Ok(None);
        };
        if let Some(pod) = pod {
            return Ok(Some(PodAddress {
                namespace: namespace.to_owned(),
                pod: pod.to_owned(),
                port,
            }));
        }
        let resource = format!("services ({namespace}/{service})");
        let request = RequestDescription { verb: "get", resource };
        let services = Api::<Service>::namespaced(self.api.client().clone(), namespace);
        let found = services.get_opt(service).await.map_err(|error| failure_of(error, &request))?;
        let lacks =
            |what: &str| ApiFailure::Invalid(format!("the Service {namespace}/{service} {what}"));
        let spec = found.and_then(|it| it.spec).ok_or_else(|| lacks("does not exist"))?;
        let labels = spec.selector.iter().flatten().map(|(key, value)| format!("{key}={value}"));
        let labels = labels.collect::<Vec<_>>().join(",");
        let target = spec.ports.iter().flatten().find(|it| it.port == i32::from(port));
        let target = target.filter(|_| !labels.is_empty()).map(|it| json!(it.target_port));
        let target = target.ok_or_else(|| lacks("has no selector, or lacks that port"))?;
        let pods = self.pods(namespace, ListParams::default().labels(&labels)).await?;
        choose_pod(namespace, &pods, &target).map(Some).ok_or_else(|| lacks("has no running pod"))
    }

    async fn open(&self, address: &str) -> io::Result<Connection> {
        if self.tries_direct.load(Ordering::Relaxed) {
            match tokio::time::timeout(DIRECT_TIMEOUT, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => return Connection::of_tcp(stream),
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    return Err(error);
                }
                _ => {}
            }
        }
        let failed = |failure: ApiFailure| {
            let cause = match failure {
                ApiFailure::Forbidden { verb, resource } => {
                    format!("no permission to {verb} {resource}")
                }
                other => other.to_string(),
            };
            io::Error::other(format!("port forwarding in {:?} failed: {cause}", self.api.name()))
        };
        let Some(pod) = self.resolve(address).await.map_err(failed)? else {
            return Connection::of_tcp(TcpStream::connect(address).await?);
        };
        let stream = forward(&self.api, &pod).await.map_err(failed)?;
        self.tries_direct.store(false, Ordering::Relaxed);
        Ok(Connection::new(stream, None, None))
    }
}

impl Net for ServiceForwarder {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(self.open(address))
    }

    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

/// Chooses the first ready pod, or else the first running one: a sealed Vault is not ready. `port` is
/// a number, or the name of a container port.
fn choose_pod(namespace: &str, pods: &[Value], port: &Value) -> Option<PodAddress> {
    let each = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let running = pods.iter().filter(|pod| {
        pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null()
    });
    let is_ready = |it: &Value| it["type"] == "Ready" && it["status"] == "True";
    let pod = running.min_by_key(|pod| !each(&pod["status"]["conditions"]).iter().any(is_ready))?;
    let mut ports = each(&pod["spec"]["containers"]).into_iter().flat_map(|it| each(&it["ports"]));
    let port = port
        .as_u64()
        .or_else(|| ports.find(|it| it["name"] == *port)?["containerPort"].as_u64())?;
    let (namespace, pod) = (namespace.to_owned(), pod["metadata"]["name"].as_str()?.to_owned());
    Some(PodAddress { namespace, pod, port: port.try_into().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_service_names_are_parsed() {
        let host = |pod| Some(ServiceHost { namespace: "demo", service: "vault", pod });
        assert_eq!(ServiceHost::parse("vault.demo.svc"), host(None));
        assert_eq!(
            ServiceHost::parse("vault-0.vault.demo.svc.cluster.local."),
            host(Some("vault-0"))
        );
        for other in ["vault.demo", "vault.svc", "a.b.c.d.svc", "a/b.demo.svc", "vault.example.com"]
        {
            assert_eq!(ServiceHost::parse(other), None, "{other}");
        }
    }

    #[test]
    fn forward_prefers_a_ready_pod_and_resolves_named_ports() {
        let pods = [("a", "Pending", "False"), ("b", "Running", "False"), ("c", "Running", "True")];
        let pods = pods.map(|(name, phase, ready)| {
            json!({"metadata": {"name": name},
                "spec": {"containers": [{"ports": [{"name": "api", "containerPort": 8200}]}]},
                "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]}})
        });
        let at = |address: &str| PodAddress::parse(address);
        assert_eq!(choose_pod("demo", &pods, &json!("api")), at("c.demo.svc:8200"));
        assert_eq!(choose_pod("demo", &pods[..2], &json!(443)), at("b.demo.svc:443"));
        assert_eq!(choose_pod("demo", &pods[..1], &json!(443)), None);
        assert_eq!(choose_pod("demo", &pods, &json!("other")), None);
    }
}
