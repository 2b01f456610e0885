//! The Kubernetes flags of `strongroom restore`: the target cluster and object filters.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use backup::restore::RestoreTarget;
use clap::Args;
use client::{Error, Result, datetime};
use proto_types::check_cluster_name;
use source_kubernetes::restore::{ExtraObjectPolicy, KubernetesTarget};
use source_kubernetes::{KubeConnection, OperatorRules, RestoreTransforms, YamlFileError};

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
    #[arg(long, short = 'l', value_name = "SELECTOR")]
    pub(super) selector: Vec<String>,
    /// Select these kinds, such as secret,deploy
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    pub(super) kind: Vec<String>,
    /// Select the objects and the history of these Helm releases
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(super) helm_release: Vec<String>,
    /// Save and then delete the selected objects that are not in the backup. Requires -n
    #[arg(long)]
    pub(super) prune: bool,
    /// Do not ask before --prune deletes objects, or before a restore gives access back
    #[arg(long, short)]
    pub(super) yes: bool,
    /// Allow writes after which the cluster deletes volumes, or fields of custom resources
    #[arg(long)]
    allow_data_loss: bool,
    /// Replace PVCs that are terminating or use another volume, and delete their pods, to return to
    /// the volumes in the backup. Their current volumes are kept
    #[arg(long, conflicts_with = "map_namespace")]
    reattach_volumes: bool,
    /// Restore a namespace under another name (repeatable)
    #[arg(long, value_name = "FROM=TO")]
    map_namespace: Vec<String>,
    /// Replace a storage class (repeatable)
    #[arg(long, value_name = "FROM=TO")]
    map_storage_class: Vec<String>,
    /// Replace a registry or repository prefix in images (repeatable)
    #[arg(long, value_name = "FROM=TO")]
    map_image: Vec<String>,
    /// Patch objects with Velero resource modifiers (repeatable)
    #[arg(long, value_name = "FILE")]
    transform: Vec<PathBuf>,
    /// Add operator rules to the built-in ones (repeatable)
    #[arg(long, value_name = "FILE")]
    rules: Vec<PathBuf>,
    /// Wait until workloads, PVCs, CRDs and custom resources are ready
    #[arg(long, conflicts_with_all = ["dry_run", "diff"])]
    wait: bool,
    /// Stop waiting after this long, and exit with code 10 [default: 5m]
    #[arg(long, value_name = "TIME", requires = "wait", conflicts_with_all = ["dry_run", "diff"], value_parser = datetime::parse_duration_ms)]
    wait_timeout: Option<u64>,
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

    /// Returns the Kubernetes target, if one was selected. `is_by_name` is set for KIND/NAME.
    pub(super) fn target(&self, is_by_name: bool) -> Result<Option<Box<dyn RestoreTarget>>> {
        if !self.to_kubernetes {
            return Ok(None);
        }
        if self.prune && self.namespace.is_empty() {
            return Err(Error::usage("--prune deletes objects only in namespaces that you name")
                .with_remedy("pass -n NAME, and preview the deletions with --dry-run"));
        }
        let extras = match (is_by_name, self.prune) {
            (true, _) => ExtraObjectPolicy::Ignore,
            (false, true) => ExtraObjectPolicy::Prune,
            (false, false) => ExtraObjectPolicy::List,
        };
        let connection = self.connection();
        let (namespaces, into_cluster) =
            (parse_namespace_map(&self.map_namespace)?, self.into_cluster.clone());
        let mut transforms = RestoreTransforms::new(
            parse_map("--map-storage-class", &self.map_storage_class)?,
            parse_map("--map-image", &self.map_image)?,
        );
        let mut rules = OperatorRules::default();
        let invalid = |flag: &str, path: &Path, error: YamlFileError| {
            Error::usage(backup::text::escape::plain(&format!(
                "{flag} {}: {error}",
                path.display()
            )))
        };
        for path in &self.transform {
            transforms.add_file(path).map_err(|error| invalid("--transform", path, error))?;
        }
        for path in &self.rules {
            rules.add_file(path).map_err(|error| invalid("--rules", path, error))?;
        }
        let wait = self.wait.then(|| wait_timeout(self.wait_timeout));
        Ok(Some(Box::new(KubernetesTarget {
            connection,
            namespaces,
            into_cluster,
            transforms,
            rules,
            wait,
            extras,
            is_automatic: false,
            allows_data_loss: self.allow_data_loss,
            reattaches_volumes: self.reattach_volumes,
        })))
    }
}

/// Parses `--map-namespace` pairs.
fn parse_namespace_map(pairs: &[String]) -> Result<BTreeMap<String, String>> {
    let namespaces = parse_map("--map-namespace", pairs)?;
    for to in namespaces.values() {
        // Namespaces follow the same naming rule as clusters.
        if check_cluster_name(to).is_err() {
            return Err(Error::usage(format!(
                "--map-namespace: {to:?} is not a valid namespace name: use 1 to 63 lowercase letters, \
                 digits and hyphens, starting and ending with a letter or digit"
            )));
        }
    }
    Ok(namespaces)
}

fn parse_map(flag: &str, pairs: &[String]) -> Result<BTreeMap<String, String>> {
    let mut map = BTreeMap::new();
    let is_name = |text: &str| !text.is_empty() && !text.contains([' ', ',', '=']);
    for pair in pairs {
        let (from, to) = pair
            .split_once('=')
            .filter(|(from, to)| is_name(from) && is_name(to))
            .ok_or_else(|| Error::usage(format!("{flag}: expected FROM=TO")))?;
        if map.insert(from.to_owned(), to.to_owned()).is_some() {
            return Err(Error::usage(format!("{flag}: {from} is mapped twice")));
        }
    }
    Ok(map)
}

/// Returns the value of `--wait-timeout`, or its default.
pub(crate) fn wait_timeout(millis: Option<u64>) -> Duration {
    millis.map_or(Duration::from_secs(300), Duration::from_millis)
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
