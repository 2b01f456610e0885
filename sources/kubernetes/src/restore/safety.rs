//! Saves the objects that a restore is about to overwrite or delete (invariant P1).
//!
//! The newest backup is used if it contains their current state. Otherwise they are written to a
//! safety file, which is encrypted with the keys of the backup being restored and can be restored
//! with `restore --from FILE`.

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bundle::{BlobId, ItemKind, Piece};
use point::opened::OpenedPoint;
use point::progress::Progress;
use point::restore::{RestoreError, SafetyFile};
use point::source::{MemorySource, StorageClass, list_all};
use serde_json::json;

use super::compare::LiveObject;
use super::plan::{KubePlan, PlannedObject};
use crate::name::ObjectName;
use crate::{CLUSTER_ITEM, normalize};

/// Returns the live objects that the plan overwrites or deletes, and whether each is a key.
pub(super) fn objects_to_save(
    plan: &KubePlan,
) -> impl Iterator<Item = (&ObjectName, &LiveObject, bool)> {
    let overwritten = plan.overwritten();
    let overwritten =
        overwritten.filter_map(|object| Some((&object.name, object.live.as_ref()?, object.key)));
    overwritten.chain(plan.deletions.iter().map(|deletion| (&deletion.name, &deletion.live, false)))
}

/// Returns whether a backup contains the current state of every object about to be overwritten or
/// deleted.
pub(super) fn contains_overwritten(point: &OpenedPoint, plan: &KubePlan) -> bool {
    let there = PointObjects::of(point, None);
    objects_to_save(plan).all(|(name, live, _)| there.contains(name, live))
}

/// An index of a backup's objects by path and content.
pub(crate) struct PointObjects<'a> {
    point: &'a OpenedPoint,
    contents: HashSet<(&'a [u8], BlobId)>,
    places: HashSet<&'a [u8]>,
}

impl<'a> PointObjects<'a> {
    /// Indexes one source, or all sources if `source` is `None`.
    pub(crate) fn of(point: &'a OpenedPoint, source: Option<&str>) -> Self {
        let mut objects = Self { point, contents: HashSet::new(), places: HashSet::new() };
        for item in &point.manifest().items {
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
        object.live.as_ref().is_some_and(|live| self.contains(&object.name, live))
    }

    fn contains(&self, name: &ObjectName, live: &LiveObject) -> bool {
        let id = self.point.keyring().blob_id(live.backup_form());
        self.contents.contains(&(name.path().as_slice(), id))
    }

    /// Returns whether the backup has a version of the object that differs from the live one.
    pub(crate) fn has_other(&self, object: &PlannedObject) -> bool {
        self.places.contains(object.name.path().as_slice()) && !self.has(object)
    }
}

/// Writes the objects to a safety file in `directory` and returns its path.
pub(super) async fn create_safety_file(
    point: &OpenedPoint,
    plan: &KubePlan,
    directory: &Path,
    progress: &Arc<dyn Progress>,
) -> Result<PathBuf, RestoreError> {
    let mut contents: BTreeMap<_, _> = objects_to_save(plan)
        .map(|(name, live, is_key)| {
            let secret = is_key || name.is_secret();
            let place = if secret { StorageClass::Secret } else { StorageClass::Config };
            (name.path(), (ItemKind::Object, place, live.backup_form().clone()))
        })
        .collect();
    // Record the cluster's identity, so that the file is not restored into another cluster by
    // mistake.
    let about = normalize::encode(&json!({ "kubeSystemUid": plan.cluster_uid }));
    contents.insert(CLUSTER_ITEM.to_vec(), (ItemKind::File, StorageClass::Config, about));
    let file = SafetyFile::begin(point, directory, OsStr::new("kubernetes"), progress).await?;
    let made = point.env().blocking("create a safety file", move || {
        let held = MemorySource::new(SafetyFile::SOURCE, contents);
        let (entries, _) = list_all(&held).map_err(|e| RestoreError::SafetySeal(e.into()))?;
        let output = file.seal(Arc::new(held), entries)?;
        file.finish(output)
    });
    made.await?
}
