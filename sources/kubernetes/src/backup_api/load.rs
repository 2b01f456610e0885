//! Builds the API of a backup from its manifest. It reads at most one object and one CRD for
//! each kind.

use std::collections::BTreeSet;

use backup::diff::field_managers::CreationTime;
use backup::history::HistoryReader;
use backup::history::item_comparison::is_key;
use backup::items::document::SecretDisplay;
use backup::opened::{BackupReadError, OpenedBackup};
use bundle::{Item, ItemKey, ItemKind};

use super::{BackupApi, ObjectEntry};
use crate::{KindCatalog, ObjectName};

/// Returns the names of the sources that have Kubernetes objects.
pub fn object_sources(items: &[Item]) -> BTreeSet<&str> {
    let objects = items.iter().filter(|item| item.kind == ItemKind::Object);
    objects.map(|item| item.key.source.as_str()).collect()
}

impl BackupApi {
    /// Indexes the objects of one source. `other_keys` are treated as if they were stored as keys.
    #[proto::boxed]
    pub async fn load(
        opened: &OpenedBackup,
        source: &str,
        other_keys: &BTreeSet<ItemKey>,
        secrets: SecretDisplay,
    ) -> Result<Self, BackupReadError> {
        let (info, manifest) = (opened.info(), opened.manifest());
        let metadata = manifest.metadata.get(source).map_or(&[][..], Vec::as_slice);
        let mut catalog = KindCatalog::decode(metadata);
        if catalog.is_empty() {
            catalog.add_backup(opened).await?;
        }
        let (mut entries, time) =
            (Vec::new(), (info.committed_ms.as_millis() / 1000).cast_signed());
        for (index, item) in manifest.items.iter().enumerate() {
            if item.kind == ItemKind::Object
                && item.key.source == source
                && let Some(name) = ObjectName::parse(&item.key.path)
            {
                let is_key = is_key(item) || other_keys.contains(&item.key);
                let created = CreationTime::of(&item.field_managers, time);
                entries.push(ObjectEntry { index, name, is_key, created });
            }
        }
        let backup = info.id().to_string();
        let mut api = Self::new((backup, time), catalog, entries, secrets);
        let samples = api.version_samples();
        let items: Vec<_> = samples.iter().map(|it| (info, &manifest.items[it.1])).collect();
        let contents = HistoryReader::of(opened).contents(&items).await?;
        for ((kind, _), content) in samples.iter().zip(contents) {
            // A damaged object is reported when it is requested.
            if let Ok(content) = content {
                api.use_versions_of(kind, &content);
            }
        }
        Ok(api)
    }
}
