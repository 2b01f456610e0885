//! The Kubernetes flags of `strongroom restore`: the target cluster and object filters.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use agent::OpenedPoint;
use agent::kubernetes::restore::KubernetesTarget;
use agent::kubernetes::{KindCatalog, KubeConnection, ObjectFilter, is_category};
use agent::restore::{RestoreFilter, RestoreItemSelection, RestoreTarget};
use bundle::{Item, ItemKind};
use clap::Args;
use client::selector::Selector;
use client::{Error, Result};
use proto_types::check_cluster_name;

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
    /// Allow restoring into a different cluster, given by its name in the kubeconfig
    #[arg(long, value_name = "NAME")]
    pub(super) into_cluster: Option<String>,
    /// Also ask the agent at this socket for a backup before overwriting objects
    #[arg(long, value_name = "PATH", env = "STRONGROOM_SOCKET")]
    pub(super) socket: Option<PathBuf>,
}

/// Returns whether an item is a Kubernetes object.
pub(super) fn is_object(item: &Item) -> bool {
    item.kind == ItemKind::Object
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

    /// Returns the filter for kinds, namespaces and labels.
    pub(super) fn filter(&self) -> Result<Option<Arc<dyn RestoreFilter>>> {
        self.filter_with(KindCatalog::default())
    }

    /// Lets `--kind`, `--include` and `--exclude` use the names of the kinds in this backup.
    pub(super) async fn resolve_kinds(
        &self,
        choice: &mut RestoreItemSelection,
        point: &OpenedPoint,
    ) -> Result<()> {
        if self.kind.is_empty() && choice.include.is_empty() && choice.exclude.is_empty() {
            return Ok(());
        }
        let mut catalog = KindCatalog::default();
        catalog.add_backup(point).await?;
        if !catalog.is_empty() {
            choice.add_aliases(point.manifest(), |glob| catalog.aliases(glob));
            choice.filter = self.filter_with(catalog)?;
        }
        Ok(())
    }

    fn filter_with(&self, catalog: KindCatalog) -> Result<Option<Arc<dyn RestoreFilter>>> {
        if let Some(kind) = self.kind.iter().find(|kind| is_category(kind)) {
            return Err(Error::usage(format!(
                "--kind {kind} is not supported: in kubectl, `all` does not include Secrets, ConfigMaps \
                 or volumes"
            ))
            .with_remedy(
                "to restore every kind, omit --kind. For kubectl's set, pass --kind \
                 pod,service,deploy,statefulset,daemonset,cronjob,job,hpa",
            ));
        }
        let labels = (*Selector::parse("--selector", &self.selector)?).clone();
        let (kinds, namespaces) = (self.kind.clone(), self.namespace.clone());
        let filter = ObjectFilter { kinds, namespaces, labels, catalog };
        Ok((!filter.is_empty()).then(|| Arc::new(filter) as Arc<dyn RestoreFilter>))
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
