//! The Kubernetes flags of `strongroom restore`: the target cluster and object filters.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use client::{Error, Result};
use point::restore::RestoreTarget;
use proto_types::check_cluster_name;
use source_kubernetes::KubeConnection;
use source_kubernetes::restore::KubernetesTarget;

/// Arguments of a restore into a cluster.
#[derive(Debug, Args)]
#[group(skip)]
#[command(next_help_heading = "Kubernetes")]
pub(crate) struct KubernetesArgs {
    /// Restore all selected objects into a cluster (implied by KIND/NAME)
    #[arg(long)]
    pub to_kubernetes: bool,
    /// Select these namespaces [default: all; for KIND/NAME, the context's namespace]
    #[arg(long, short, value_name = "NAME", value_delimiter = ',')]
    pub(super) namespace: Vec<String>,
    /// Select by label: app=web, tier!=db, 'env in (a,b)', key, '!key'
    #[arg(long, short = 'l', alias = "label", value_name = "SELECTOR")]
    pub(super) selector: Vec<String>,
    /// Select these kinds, such as secret,deploy
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    pub(super) kind: Vec<String>,
    /// Restore a namespace under another name (repeatable)
    #[arg(long, value_name = "FROM=TO")]
    map_namespace: Vec<String>,
    /// Path to the kubeconfig
    #[arg(long, value_name = "FILE", env = "KUBECONFIG")]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context [default: the current context]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// Allow restoring into a cluster other than the backed-up one. NAME is the target's cluster
    /// name in the kubeconfig
    #[arg(long, value_name = "NAME")]
    pub(super) into_cluster: Option<String>,
    /// Make the agent at this socket take a new backup before objects are overwritten
    #[arg(long, value_name = "PATH", env = "STRONGROOM_SOCKET")]
    pub(super) socket: Option<PathBuf>,
}

impl KubernetesArgs {
    /// Returns the kubeconfig and context to connect with.
    pub(super) fn connection(&self) -> KubeConnection {
        KubeConnection { kubeconfig: self.kubeconfig.clone(), context: self.context.clone() }
    }

    /// Returns the Kubernetes target, if one was selected.
    pub(super) fn target(&self) -> Result<Option<Box<dyn RestoreTarget>>> {
        if !self.to_kubernetes {
            return Ok(None);
        }
        let connection = self.connection();
        let (namespaces, into_cluster) =
            (parse_namespace_map(&self.map_namespace)?, self.into_cluster.clone());
        Ok(Some(Box::new(KubernetesTarget { connection, namespaces, into_cluster })))
    }
}

/// Parses `--map-namespace` pairs.
fn parse_namespace_map(pairs: &[String]) -> Result<BTreeMap<String, String>> {
    let mut namespaces = BTreeMap::new();
    for pair in pairs {
        let (from, to) = pair
            .split_once('=')
            .filter(|(from, to)| !from.is_empty() && !to.is_empty())
            .ok_or_else(|| Error::usage("--map-namespace: expected FROM=TO"))?;
        // Namespaces follow the same naming rule as clusters.
        if check_cluster_name(to).is_err() {
            return Err(Error::usage(format!(
                "--map-namespace: {to:?} is not a valid namespace name: use 1 to 63 lowercase letters, \
                 digits and hyphens, starting and ending with a letter or digit"
            )));
        }
        if namespaces.insert(from.to_owned(), to.to_owned()).is_some() {
            return Err(Error::usage(format!("--map-namespace: {from} is mapped twice")));
        }
    }
    Ok(namespaces)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_namespaces_in_mappings_are_validated() {
        for (pairs, expected) in [
            (&["shop=lab", "lab=shop"][..], true),
            (&["shop"], false),
            (&["=lab"], false),
            (&["shop=Copy_2"], false),
            (&["shop=lab-"], false),
            (&["shop=a", "shop=b"], false),
        ] {
            let pairs: Vec<String> = pairs.iter().map(|pair| (*pair).to_owned()).collect();
            assert_eq!(parse_namespace_map(&pairs).is_ok(), expected, "{pairs:?}");
        }
    }
}
