//! Forwards ports for a Vault or Consul restore whose Service names do not resolve. The same name can
//! exist in any cluster, so the kubeconfig's cluster must be known to be the intended one.

use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::restore::RestoreError;
use proto::env::Net;
use proto_types::Code;
use source_http::{ServerEndpoint, refusal};
use source_kubernetes::api::service_forward::{ServiceForwarder, ServiceHost};
use source_kubernetes::restore::{KubeRestoreError, KubernetesTarget};
use source_kubernetes::{ApiFailure, CLUSTER_ITEM, KubeApi, KubeConnection};

/// The user's choice of the cluster whose Services a restore may reach by port forwarding.
#[derive(Clone, Default)]
pub struct PortForwarding {
    /// Kubeconfig name of a cluster other than the backed-up one.
    pub into_cluster: Option<String>,
    /// Whether to forward even names that resolve, because they may lead to another cluster.
    pub is_required: bool,
}

fn host_and_port(endpoint: &ServerEndpoint) -> Option<(String, u16)> {
    let url = endpoint.url().ok()?;
    Some((url.host_str()?.to_owned(), url.port_or_known_default()?))
}

/// Returns the commands that forward the Service names among `servers`.
fn commands(servers: &[(String, u16)]) -> String {
    let all = (0u32..).zip(servers).filter_map(|(offset, (host, port))| {
        let ServiceHost { namespace, service, pod } = ServiceHost::parse(host)?;
        let object = pod.map_or(format!("service/{service}"), |pod| format!("pod/{pod}"));
        let local = u32::from(*port).max(1024) + offset;
        Some(format!("`kubectl port-forward -n {namespace} {object} {local}:{port}`"))
    });
    all.collect::<Vec<_>>().join(", ")
}

impl PortForwarding {
    /// Routes `endpoints` through the cluster if they need it. `recorded` are those in the backup.
    pub(crate) async fn apply(
        &self,
        endpoints: &mut [ServerEndpoint],
        recorded: &[ServerEndpoint],
        backup: &OpenedBackup,
        connection: &KubeConnection,
    ) -> Result<(), RestoreError> {
        // A safety file records the cluster that its restore reached.
        let is_used = |it: &&ServerEndpoint| endpoints.iter().any(|own| own.address == it.address);
        let earlier = recorded.iter().filter(is_used).find_map(|it| it.forwarded_to.clone());
        let servers = Vec::from_iter(endpoints.iter().filter_map(host_and_port));
        let Some(first) = servers.iter().find_map(|(host, _)| ServiceHost::parse(host)) else {
            if self.is_required {
                let message = "--into-cluster does not apply, because the server's address is not a \
                               Service name; nothing was changed";
                let remedy =
                    "omit it, and choose the server with --vault-address or --consul-address";
                return Err(refusal(Code::InvalidArgument, message, remedy)
                    .unchanged()
                    .with_flags());
            }
            return Ok(());
        };
        for (host, port) in servers.iter().filter(|_| !self.is_required && earlier.is_none()) {
            if tokio::net::lookup_host((host.as_str(), *port)).await.is_ok() {
                return Ok(());
            }
        }
        let refuse = |cause: String| {
            let message = format!(
                "cannot reach the Service {}/{} by port forwarding: {cause}; nothing was changed. \
                 These commands forward its ports: {}",
                first.namespace,
                first.service,
                commands(&servers)
            );
            let remedy = "select the server's cluster with --context, and name it with --into-cluster \
                          unless it is the backed-up one. Or forward the ports yourself, and pass the \
                          local addresses with --vault-address or --consul-address";
            refusal(Code::Unavailable, message, remedy).unchanged()
        };
        let api = KubeApi::connect(connection).await.map_err(|it| refuse(it.to_string()))?;
        let name = api.name().to_owned();
        if let Some(expected) = self.into_cluster.clone().filter(|it| *it != name) {
            return Err(KubeRestoreError::OtherName { expected, found: name }.into());
        }
        let id = match api.cluster_uid().await {
            Err(ApiFailure::Forbidden { .. }) => name.clone(),
            found => found.map_err(|it| refuse(it.to_string()))?,
        };
        // With several clusters in a backup, it is unknown which one has the server.
        let clusters =
            backup.manifest().items.iter().filter(|it| it.key.path == CLUSTER_ITEM).count();
        let is_backed_up =
            clusters > 0 && KubernetesTarget::sources_in(backup, &id).await?.len() == clusters;
        if !is_backed_up && self.into_cluster.is_none() && earlier.as_ref() != Some(&id) {
            return Err(refuse(format!(
                "{name:?} is not known to be the cluster that was backed up"
            )));
        }
        let net: Arc<dyn Net> = Arc::new(ServiceForwarder::new(api, first.namespace, false));
        for endpoint in endpoints {
            (endpoint.net, endpoint.forwarded_to) = (Some(net.clone()), Some(id.clone()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vault_port_forward_commands_use_distinct_local_ports() {
        let hosts = ["vault-0.vault-internal.demo.svc", "vault.demo.svc", "vault.example"];
        assert_eq!(
            commands(&hosts.map(|host| (host.to_owned(), 8200))),
            "`kubectl port-forward -n demo pod/vault-0 8200:8200`, \
             `kubectl port-forward -n demo service/vault 8201:8200`"
        );
    }
}
