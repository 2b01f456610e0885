//! Holds the result of listing a cluster for a backup: the objects found, and the kinds that could
//! not be listed.

use std::collections::BTreeSet;
use std::sync::Arc;

use backup::source::{Entry, EntryAttributes, SourceIssue, SourceListing, StorageClass};
use bundle::ItemKind;

use super::issues::KIND_VANISHED;
use super::source::ObjectFingerprint;
use crate::objects::catalog::recorded_selection::RecordedSelection;
use crate::{CLUSTER_ITEM, KindCatalog, KindName, KubeSelectionPolicy, ServedKinds};

/// The listed objects and the kinds that could not be listed.
#[derive(Debug, Default)]
pub(crate) struct ClusterInventory {
    pub(crate) entries: Vec<Entry>,
    pub(crate) listing: SourceListing,
    /// The UID of the `kube-system` namespace.
    pub(crate) uid: String,
    /// The kinds that the cluster serves.
    pub(crate) kinds: ServedKinds,
    /// The resolved policy that selected the objects.
    pub(crate) policy: Arc<KubeSelectionPolicy>,
    /// The indexes of the `exclude` patterns that matched an object.
    pub(crate) used_excludes: BTreeSet<usize>,
}

impl ClusterInventory {
    /// Adds the item that identifies the cluster.
    pub(crate) fn add_cluster_item(&mut self, content: &[u8]) {
        let about: serde_json::Value = backup::json::parse(content).unwrap_or_default();
        about["kubeSystemUid"].as_str().unwrap_or_default().clone_into(&mut self.uid);
        self.add(CLUSTER_ITEM.to_vec(), ObjectFingerprint::of(content), StorageClass::Config);
    }

    /// Describes the selection of this listing. `policy` has its kinds resolved, and `catalog` is the backup's.
    pub(crate) fn recorded_selection(
        &self,
        policy: &KubeSelectionPolicy,
        catalog: &KindCatalog,
    ) -> RecordedSelection {
        let is_unlisted = |kind: &&KindName| {
            self.kinds.get(kind).is_none()
                || self.listing.unknown.covers(kind.to_string().as_bytes())
        };
        let unlisted = catalog.iter().map(|(kind, _)| kind).filter(is_unlisted);
        let unlisted = unlisted.chain(self.kinds.unavailable_groups());
        RecordedSelection {
            include: policy.selection.include.expanded().cloned().collect(),
            exclude: policy.selection.exclude.expanded().cloned().collect(),
            labels: policy.labels.clone(),
            everything: policy.everything,
            unlisted: unlisted.filter(|kind| policy.lists(kind)).map(ToString::to_string).collect(),
        }
    }

    /// Adds an object.
    pub(crate) fn add(&mut self, path: Vec<u8>, content: ObjectFingerprint, place: StorageClass) {
        self.entries.push(entry(path, content, place));
    }

    /// Records why objects of a kind (`group/Kind`) or a group (`group/*`) could not be listed.
    pub(crate) fn record_unlisted_kind(&mut self, issue: SourceIssue, kind: &str, reason: &str) {
        if issue != KIND_VANISHED {
            self.listing.unknown.add(kind.trim_end_matches("/*").as_bytes().to_vec());
        }
        self.listing.source_issues.push((issue, format!("{kind} ({reason})").into_bytes()));
    }
}

/// Creates the listing entry for an object.
pub(crate) fn entry(path: Vec<u8>, content: ObjectFingerprint, place: StorageClass) -> Entry {
    Entry {
        kind: if path == CLUSTER_ITEM { ItemKind::File } else { ItemKind::Object },
        path,
        size: content.bytes,
        attributes: EntryAttributes::PRIVATE,
        version: Some(content.version),
        place,
        atomic_group: None,
    }
}
