//! What is about to be overwritten is kept first (invariant P1): in the fleet, where the newest point
//! holds it as it is now; else in a local file, sealed under the point's own keys, which is restored like a
//! point: `restore --from FILE`.

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bundle::{BlobId, ItemKind, Piece};
use serde_json::json;

use super::KubeError;
use super::plan::{KubePlan, PlannedObject};
use crate::kubernetes::{CLUSTER_ITEM, normal};
use crate::opened::OpenedPoint;
use crate::progress::Progress;
use crate::restore::{RestoreError, SafetyFile};
use crate::sources::{HeldSource, Place, list_all};

/// Whether a point holds every object that is about to be overwritten, as it is now.
pub(super) fn holds(point: &OpenedPoint, plan: &KubePlan) -> bool {
    let there = PointObjects::of(point, None);
    plan.overwritten().all(|object| there.has(object))
}

/// What a point holds at the places of objects.
pub(crate) struct PointObjects<'a> {
    point: &'a OpenedPoint,
    contents: HashSet<(&'a [u8], BlobId)>,
    places: HashSet<&'a [u8]>,
}

impl<'a> PointObjects<'a> {
    /// Of one source, or of all.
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

    /// Whether it holds what is there now, and is something else than planned.
    fn has(&self, object: &PlannedObject) -> bool {
        let Some(live) = &object.live else { return false };
        let id = self.point.keyring().blob_id(live.kept());
        self.contents.contains(&(object.name.path().as_slice(), id))
    }

    /// Whether it holds something else than what is there now.
    pub(crate) fn has_other(&self, object: &PlannedObject) -> bool {
        self.places.contains(object.name.path().as_slice()) && !self.has(object)
    }
}

/// Makes a safety file of them in a directory, and says where it is.
pub(super) async fn make(
    point: &OpenedPoint,
    plan: &KubePlan,
    directory: &Path,
    progress: &Arc<dyn Progress>,
) -> Result<PathBuf, RestoreError> {
    let mut contents: BTreeMap<_, _> = plan
        .overwritten()
        .filter_map(|object| {
            let live = object.live.as_ref()?;
            let secret = object.key || object.name.kind.is("", "Secret");
            let place = if secret { Place::Secret } else { Place::Config };
            Some((object.name.path(), (ItemKind::Object, place, live.kept().clone())))
        })
        .collect();
    // Of which cluster they are, so that they are restored into no other by mistake.
    let uid = plan.api.cluster_uid().await.map_err(KubeError::from)?;
    let about = normal::encode(&json!({ "kubeSystemUid": uid }));
    contents.insert(CLUSTER_ITEM.to_vec(), (ItemKind::File, Place::Config, about));
    let file = SafetyFile::begin(point, directory, OsStr::new("kubernetes"), progress).await?;
    let made = point.env().blocking("create a safety file", move || {
        let held = HeldSource::new(SafetyFile::SOURCE, contents);
        let (entries, _) = list_all(&held).map_err(|e| RestoreError::SafetySeal(e.into()))?;
        let output = file.seal(Arc::new(held), entries)?;
        file.finish(output)
    });
    made.await?
}
