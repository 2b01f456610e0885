//! Checks that a restore writes to the cluster that was backed up, unless `--into-cluster` names
//! the target.

use std::collections::HashSet;

use backup::opened::OpenedBackup;
use backup::restore::contents;
use bundle::ItemKind;
use serde_json::Value;

use crate::CLUSTER_ITEM;
use crate::api::{ApiFailure, KubeApi};
use crate::restore::plan::SelectedObject;
use crate::restore::{KubeOptions, KubeRestoreError};

/// The identity of the target cluster. If it cannot be compared with the backup, neither flag is
/// set.
pub(crate) struct ClusterIdentity {
    /// The UID of `kube-system`, or `None` if the user may not read it.
    pub(crate) uid: Option<String>,
    /// Whether the target is known to be the cluster that was backed up.
    pub(crate) is_same: bool,
    /// Whether the target is known to be another cluster.
    pub(crate) is_other: bool,
}

/// Identifies the target. Fails unless it is the backed-up cluster or `--into-cluster` names it.
pub(crate) async fn check(
    backup: &OpenedBackup,
    options: &KubeOptions,
    api: &KubeApi,
    chosen: &[SelectedObject],
) -> Result<ClusterIdentity, KubeRestoreError> {
    let uid = match api.cluster_uid().await {
        Err(ApiFailure::Forbidden { .. }) => None,
        found => Some(found?),
    };
    let name = api.name().to_owned();
    if let Some(expected) = options.into_cluster.clone().filter(|expected| *expected != name) {
        return Err(KubeRestoreError::OtherName { expected, found: name });
    }
    let items = &backup.manifest().items;
    // Check only the selected sources, because a directory source may have a file with the same
    // name.
    let sources: HashSet<&str> =
        chosen.iter().map(|chosen| items[chosen.index].key.source.as_str()).collect();
    let places: Vec<usize> = (0..items.len())
        .filter(|place| {
            let item = &items[*place];
            let of_source = sources.contains(item.key.source.as_str());
            of_source && item.key.path == CLUSTER_ITEM && item.kind == ItemKind::File
        })
        .collect();
    let (mut is_same, mut is_other) = (true, false);
    for bytes in contents(backup, &places).await?.values() {
        let about: Value = backup::json::parse(bytes).unwrap_or_default();
        let name = name.clone();
        let error = match (about["kubeSystemUid"].as_str(), uid.clone()) {
            (Some(expected), Some(found)) if expected == found => continue,
            (Some(expected), Some(found)) => {
                is_other = true;
                KubeRestoreError::OtherCluster { expected: expected.to_owned(), found, name }
            }
            (Some(_), None) => {
                let cause = "you have no permission to get the namespace kube-system";
                KubeRestoreError::Unidentified { name, cause }
            }
            (None, _) => {
                let cause = "the backup does not record the UID of the namespace kube-system";
                KubeRestoreError::Unidentified { name, cause }
            }
        };
        if options.into_cluster.is_none() {
            return Err(error);
        }
        is_same = false;
    }
    Ok(ClusterIdentity { uid, is_same, is_other })
}
