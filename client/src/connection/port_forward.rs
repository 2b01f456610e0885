//! Reaches coordinators that have only in-cluster addresses, by Kubernetes port forwarding.
//!
//! The settings are in their own file, because older releases reject unknown keys in
//! `operator.toml`. TLS to the coordinators is end to end, so the API server sees no plaintext.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto::env::proxy::SelectedProxy;
use proto::env::{BoxFuture, Connection, Env, Listener, Net};
use serde::{Deserialize, Serialize};
use source_kubernetes::KubeConnection;
use source_kubernetes::api::port_forward::{self, PodAddress, PortForwarder};

use crate::files::config;
use crate::{Error, Result};

/// Name of the settings file in the operator directory.
const FILE: &str = "port-forward.toml";

/// Returns whether `address` has the form `POD.NAMESPACE.svc:PORT`.
pub fn is_pod_address(address: &str) -> bool {
    PodAddress::parse(address).is_some()
}

/// Selects the Kubernetes cluster in which the coordinators run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PortForwardConfig {
    /// One kubeconfig, or a list in `KUBECONFIG` format.
    pub kubeconfig: PathBuf,
    /// The kubeconfig context.
    pub context: String,
}

impl PortForwardConfig {
    /// Resolves the default kubeconfig and context. Returns `None` in a pod without a kubeconfig.
    pub fn resolve(given: &KubeConnection) -> Result<Option<Self>> {
        let resolved = port_forward::resolve_connection(given).map_err(|failure| {
            Error::from(failure).with_remedy(
                "select the cluster in which the coordinators run with --kubeconfig FILE and \
                 --context NAME",
            )
        })?;
        Ok(resolved.and_then(|it| Some(Self { kubeconfig: it.kubeconfig?, context: it.context? })))
    }

    /// Reads the settings in an operator directory, if it has any.
    pub(crate) fn load(directory: &Path) -> Result<Option<Self>> {
        let path = directory.join(FILE);
        path.exists().then(|| config::read(&path)).transpose()
    }

    /// Replaces the settings in an operator directory.
    pub(crate) fn save(&self, directory: &Path) -> Result<()> {
        let text = toml::to_string(self)
            .map_err(|error| Error::usage(format!("cannot save the kubeconfig path: {error}")))?;
        let text = format!(
            "# Written by `strongroom login`. Addresses of the form POD.NAMESPACE.svc:PORT are \
             reached by\n# port forwarding in this cluster. To connect directly, delete this \
             file.\n{text}"
        );
        Ok(proto::atomic_file::write_atomically(&directory.join(FILE), text.as_bytes())?)
    }

    pub(crate) fn connection(&self) -> KubeConnection {
        let Self { kubeconfig, context } = self.clone();
        KubeConnection { kubeconfig: Some(kubeconfig), context: Some(context) }
    }
}

/// Returns `env` with a network that forwards connections to pod addresses, if `config` is set.
///
/// Blocks while the kubeconfig's credential plugin runs, so call it before starting a timeout.
/// `is_interactive` allows the plugin to prompt on the terminal.
pub fn apply(config: Option<&PortForwardConfig>, env: &Env, is_interactive: bool) -> Env {
    let Some(config) = config else { return env.clone() };
    // The operator directory may have been copied into a pod, for example for a CronJob.
    let has_kubeconfig = std::env::split_paths(&config.kubeconfig).any(|path| path.exists());
    if !has_kubeconfig && port_forward::is_in_pod() {
        return env.clone();
    }
    let forwarder = PortForwarder::new(config.connection(), is_interactive);
    Env { net: Arc::new(PortForwardNet { direct: env.net.clone(), forwarder }), ..env.clone() }
}

/// Forwards connections to pod addresses, and leaves all other addresses to `direct`.
struct PortForwardNet {
    direct: Arc<dyn Net>,
    forwarder: PortForwarder,
}

impl Net for PortForwardNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        match PodAddress::parse(address) {
            Some(pod) => Box::pin(self.forwarder.connect(pod)),
            None => self.direct.connect(address),
        }
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.direct.listen(address)
    }

    fn proxy_for(&self, address: &str) -> Option<SelectedProxy> {
        self.direct.proxy_for(address).filter(|_| !is_pod_address(address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unusable_kubeconfig_affects_only_pod_addresses() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(PortForwardConfig::load(directory.path()).unwrap(), None);
        let kubeconfig = directory.path().join("broken");
        std::fs::write(&kubeconfig, "[").unwrap();
        PortForwardConfig { kubeconfig, context: "hub".to_owned() }.save(directory.path()).unwrap();
        let config = PortForwardConfig::load(directory.path()).unwrap();
        let net = apply(config.as_ref(), &Env::system(), false).net;

        let error = net.connect("sr-0.backup.svc:7401").await.err().unwrap().to_string();
        assert!(error.contains("pod backup/sr-0 in context hub"), "{error}");
        assert!(error.contains("cannot use the kubeconfig"), "{error}");
        let listener = net.listen("127.0.0.1:0").await.unwrap();
        assert!(net.connect(&listener.local_address().unwrap().to_string()).await.is_ok());
    }

    #[tokio::test]
    async fn forwarded_addresses_use_no_proxy() {
        struct ProxiedNet;
        impl Net for ProxiedNet {
            fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
                unreachable!()
            }
            fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
                unreachable!()
            }
            fn proxy_for(&self, _: &str) -> Option<SelectedProxy> {
                Some(Err("any proxy".to_owned()))
            }
        }
        let kubeconfig = tempfile::NamedTempFile::new().unwrap();
        let config =
            PortForwardConfig { kubeconfig: kubeconfig.path().into(), context: "hub".to_owned() };
        let env = Env { net: Arc::new(ProxiedNet), ..Env::system() };
        let net = apply(Some(&config), &env, false).net;
        assert!(net.proxy_for("sr-0.backup.svc:7401").is_none());
        assert!(net.proxy_for("hub.example:7401").is_some());
    }
}
