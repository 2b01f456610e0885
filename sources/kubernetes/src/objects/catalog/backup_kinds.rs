//! Reads the names of Kubernetes resource kinds from backups: from their API discovery data, or
//! from the CRDs of backups that have none.

use std::collections::{BTreeMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use backup::history::{self, BackupItems, HistoryItemFilter, HistoryReader};
use backup::opened::{BackupReadError, OpenedBackup};
use backup::progress::NoProgress;
use backup::store::BackupInfo;
use bundle::{Item, ItemKind};

use super::KindCatalog;
use crate::objects::name::one_of_each_kind;

/// Returns the name of a CRD item, in the form `PLURAL.GROUP`.
fn crd_name(item: &Item) -> Option<&str> {
    let name = item.key.path.strip_prefix(b"apiextensions.k8s.io/CustomResourceDefinition/")?;
    std::str::from_utf8(name).ok().filter(|_| item.kind == ItemKind::Object)
}

impl KindCatalog {
    /// Adds the kinds of a backup. Fails if CRDs must be read and the coordinators are unreachable.
    /// Damaged CRDs are skipped.
    #[proto::boxed]
    pub async fn add_backup(&mut self, backup: &OpenedBackup) -> Result<(), BackupReadError> {
        let manifest = backup.manifest();
        for metadata in manifest.metadata.values() {
            self.fill(&Self::decode(metadata), |_| true);
        }
        let objects = manifest.items.iter().filter(|item| item.kind == ItemKind::Object);
        let mut groups = HashSet::new();
        for name in one_of_each_kind(objects.map(|item| &item.key.path[..])) {
            groups.insert(name.kind.group.clone());
            self.add_kind_of(name);
        }
        // CRDs are large: read only those of groups that have objects.
        let is_needed = |item: &&Item| {
            let name = crd_name(item).and_then(|name| name.split_once('.'));
            name.is_some_and(|(_, group)| groups.contains(group))
                && !manifest.metadata.contains_key(&item.key.source)
        };
        let crds = manifest.items.iter().filter(is_needed).map(|item| (backup.info(), item));
        self.add_crds(&HistoryReader::of(backup), &crds.collect::<Vec<_>>()).await
    }

    /// Adds the kinds that only older backups have, for example because their CRD was deleted.
    #[proto::boxed]
    pub async fn add_history(
        &mut self,
        reader: &HistoryReader<'_>,
        backups: &[BackupInfo],
    ) -> Result<(), BackupReadError> {
        let wanted: HistoryItemFilter = Arc::new(|item: &Item| crd_name(item).is_some());
        let (mut crds, mut last) = (BTreeMap::new(), Arc::default());
        let see = |BackupItems { info, items, metadata, .. }| {
            if metadata != last {
                metadata.values().for_each(|data| self.fill(&Self::decode(data), |_| true));
            }
            for item in items.iter().filter(|item| !metadata.contains_key(&item.key.source)) {
                crds.entry(item.key.path.clone()).or_insert_with(|| (info.clone(), item.clone()));
            }
            last = metadata;
            ControlFlow::Continue(())
        };
        history::walk(reader, backups, Some(&wanted), &NoProgress, see).await?;
        let known: HashSet<String> =
            self.iter().map(|(_, known)| format!("{}.{}", known.plural, known.group)).collect();
        let unknown = crds
            .values()
            .filter(|(_, item)| crd_name(item).is_some_and(|name| !known.contains(name)));
        self.add_crds(reader, &unknown.map(|(info, item)| (info, item)).collect::<Vec<_>>()).await
    }

    async fn add_crds(
        &mut self,
        reader: &HistoryReader<'_>,
        crds: &[(&BackupInfo, &Item)],
    ) -> Result<(), BackupReadError> {
        for content in reader.contents(crds).await?.into_iter().flatten() {
            self.add_crd(&backup::json::parse(&content).unwrap_or_default());
        }
        Ok(())
    }
}
