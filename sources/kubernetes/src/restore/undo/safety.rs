//! Saves the objects that a restore is about to overwrite or delete (invariant P1).
//!
//! The newest backup is used if it contains their current state. Otherwise they are written to a
//! safety file, which is encrypted with the keys of the backup being restored and can be restored
//! with `restore --from FILE`.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use backup::opened::OpenedBackup;
use backup::restore::{JournalRecord, RestoreError, SafetyFile};
use backup::source::StorageClass;
use bundle::{BlobId, ItemKind, Piece};
use serde_json::json;

use crate::CLUSTER_ITEM;
use crate::objects::name::ObjectName;
use crate::objects::normalize;
use crate::restore::plan::{KubePlan, LiveObject, PlannedObject};

/// Returns the live objects that the plan overwrites, deletes or prunes fields from, and whether each is a key.
pub(crate) fn objects_to_save(
    plan: &KubePlan,
) -> impl Iterator<Item = (&ObjectName, &LiveObject, bool)> {
    let overwritten = plan.overwritten();
    let overwritten = overwritten.filter_map(|object| {
        Some((&object.name, object.target.live.as_ref()?, object.backup.is_key))
    });
    let deleted = plan.deletions.iter().map(|deletion| (&deletion.name, &deletion.live, false));
    overwritten
        .chain(deleted)
        .chain(plan.pruned_objects.iter().map(|it| (&it.name, &it.live, false)))
}

/// Returns whether a backup contains the current state of every object about to be overwritten or
/// deleted.
pub(crate) fn contains_overwritten(backup: &OpenedBackup, plan: &KubePlan) -> bool {
    let existing = BackupObjects::of(backup, None);
    objects_to_save(plan).all(|(name, live, _)| existing.contains(name, live))
}

/// An index of a backup's objects by path and content.
pub(crate) struct BackupObjects<'a> {
    backup: &'a OpenedBackup,
    contents: HashSet<(&'a [u8], BlobId)>,
    places: HashSet<&'a [u8]>,
}

impl<'a> BackupObjects<'a> {
    /// Indexes one source, or all sources if `source` is `None`.
    pub(crate) fn of(backup: &'a OpenedBackup, source: Option<&str>) -> Self {
        let mut objects = Self { backup, contents: HashSet::new(), places: HashSet::new() };
        for item in &backup.manifest().items {
            if source.is_some_and(|source| source != item.key.source) {
                continue;
            }
            let path = item.key.path.as_slice();
            objects.places.insert(path);
            if let [Piece::Blob { id, .. }] = item.content.as_slice() {
                objects.contents.insert((path, *id));
            }
        }
        objects
    }

    /// Returns whether the backup contains the live object. Always `false` if the live object does
    /// not differ from the plan.
    fn has(&self, object: &PlannedObject) -> bool {
        object.target.live.as_ref().is_some_and(|live| self.contains(&object.name, live))
    }

    fn contains(&self, name: &ObjectName, live: &LiveObject) -> bool {
        let id = self.backup.keyring().blob_id(live.backup_form());
        self.contents.contains(&(name.path().as_slice(), id))
    }

    /// Returns whether the backup has a version of the object that differs from the live one.
    pub(crate) fn has_other(&self, object: &PlannedObject) -> bool {
        self.places.contains(object.name.path().as_slice()) && !self.has(object)
    }
}

pub(crate) fn storage_class(name: &ObjectName, is_key: bool) -> StorageClass {
    if is_key || name.is_secret() { StorageClass::Secret } else { StorageClass::Config }
}

/// Returns the content of a safety file with these objects. It has the cluster's UID, so that it is
/// not restored into another cluster by mistake.
pub(crate) fn safety_record<'a>(
    cluster_uid: Option<&str>,
    objects: impl Iterator<Item = (&'a ObjectName, &'a LiveObject, bool)>,
) -> JournalRecord {
    let mut record = JournalRecord::default();
    for (name, live, is_key) in objects {
        let item = (ItemKind::Object, storage_class(name, is_key), live.backup_form().clone());
        record.items.insert(name.path(), item);
    }
    let about = normalize::encode(&json!({ "kubeSystemUid": cluster_uid }));
    record.items.insert(CLUSTER_ITEM.to_vec(), (ItemKind::File, StorageClass::Config, about));
    record
}

/// Writes the objects to a safety file in `directory` and returns its path.
pub(crate) async fn create_safety_file(
    backup: &OpenedBackup,
    plan: &KubePlan,
    directory: &Path,
) -> Result<PathBuf, RestoreError> {
    let record = safety_record(plan.cluster_uid.as_deref(), objects_to_save(plan));
    SafetyFile::of_record(backup, directory, "kubernetes", record).await
}
