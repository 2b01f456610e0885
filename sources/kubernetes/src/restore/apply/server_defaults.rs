//! Treats objects as unchanged if they differ only by server defaults that were introduced after
//! the backup.
//!
//! Defaults of custom kinds come from the CRD schema. Built-in kinds gain defaults through cluster
//! upgrades, so the server is queried with a dry run.

use std::collections::BTreeMap;
use std::sync::Arc;

use backup::restore::ConflictPolicy;
use futures::{StreamExt, stream};
use serde_json::Value;

use super::compare::{ObjectObservation, ObservationResult};
use super::create::needs_full_response;
use super::status;
use super::writer::KubeObjectWriter;
use crate::api::kinds::{ServedKind, ServedKinds};
use crate::api::{KubeApi, storage_version};
use crate::objects::name::ObjectName;
use crate::objects::normalize;
use crate::restore::plan::{LiveObject, PlannedObject};
use crate::restore::rules::decide::LiveObjectState;
use crate::restore::rules::{assigned_fields, schema_defaults};

/// Maximum number of concurrent dry runs per kind.
const MAX_CONCURRENT_DRY_RUNS: usize = 16;
/// The object name used in dry runs, so that the existing object cannot affect the result.
const DRY_RUN_NAME: &str = "strongroom-asks";

/// Compares differing objects again with defaults applied. Uses the live CRD, or the one from the
/// backup if this restore overwrites it.
pub(crate) async fn ignore_new_defaults(
    api: &KubeApi,
    kinds: &ServedKinds,
    objects: &mut [PlannedObject],
    looks: &mut [ObservationResult],
    policy: ConflictPolicy,
) {
    let is_different = |look: &ObservationResult| {
        matches!(look, Ok(ObjectObservation { found: LiveObjectState::Different, .. }))
    };
    let mut groups: BTreeMap<String, (ServedKind, Vec<usize>)> = BTreeMap::new();
    for (index, object) in objects.iter().enumerate() {
        let Some(kind) = object.kind.as_ref().filter(|_| is_different(&looks[index])) else {
            continue;
        };
        groups.entry(kind.url(None)).or_insert_with(|| (kind.clone(), Vec::new())).1.push(index);
    }
    let overwrites = matches!(policy, ConflictPolicy::Overwrite | ConflictPolicy::Recreate);
    for (kind, indexes) in groups.into_values() {
        let definition = match selected_index(objects, &storage_version::definition_of(&kind)) {
            Some(index) if overwrites && is_different(&looks[index]) => {
                backup::json::parse(&objects[index].bytes).ok()
            }
            _ if kind.name.is_extension() => storage_version::definition(api, kinds, &kind).await,
            _ => None,
        };
        let schema =
            definition.map(|definition| schema_defaults::schema(&definition, &kind.version));
        let (planned, seen) = (&*objects, &*looks);
        let asking = indexes.into_iter().filter_map(|index| {
            let live = seen[index].as_ref().ok()?.live.as_ref()?;
            let whole = with_defaults(api, &kind, &planned[index], live, schema.as_ref());
            Some(async move { (index, whole.await) })
        });
        let asking: Vec<_> = asking.collect();
        let found: Vec<(usize, Option<Value>)> =
            stream::iter(asking).buffer_unordered(MAX_CONCURRENT_DRY_RUNS).collect().await;
        for (index, whole) in found {
            let Some(whole) = whole.map(|whole| normalize::encode(&whole)) else { continue };
            if let Ok(seen) = &mut looks[index]
                && let Some(live) = &seen.live
                && live.matches(&objects[index], &whole)
            {
                (seen.found, seen.live) = (LiveObjectState::Same, None);
            }
            objects[index].target.with_defaults = Some(Arc::new(whole));
        }
    }
}

/// Returns the index of an object that was selected directly.
fn selected_index(objects: &[PlannedObject], name: &ObjectName) -> Option<usize> {
    let index = objects.binary_search_by(|object| object.name.cmp(name)).ok()?;
    (!objects[index].is_dependency).then_some(index)
}

/// Returns the object with server defaults applied, if there may be any. `schema` is `None` if no
/// CRD is known, and `Some(None)` if the CRD has no defaults.
async fn with_defaults(
    api: &KubeApi,
    kind: &ServedKind,
    object: &PlannedObject,
    live: &LiveObject,
    schema: Option<&Option<Value>>,
) -> Option<Value> {
    let mut wanted: Value = backup::json::parse(&status::with_inline_status(kind, object)).ok()?;
    let Some(schema) = schema else {
        let is_only_more = schema_defaults::is_superset(&live.value(), &wanted);
        // The server also canonicalizes the values that a transform sets, such as quantities.
        return if is_only_more || object.adapted.untransformed.is_some() {
            dry_run_create(api, kind, object, &wanted).await
        } else {
            None
        };
    };
    let has_status = wanted.get("status").is_some();
    schema_defaults::fill(schema.as_ref()?, &mut wanted);
    if let Some(wanted) = wanted.as_object_mut().filter(|_| !has_status) {
        // The status is compared only if the backup has one.
        wanted.remove("status");
    }
    Some(wanted)
}

/// Returns the object as the server would create it now, using a dry run.
async fn dry_run_create(
    api: &KubeApi,
    kind: &ServedKind,
    object: &PlannedObject,
    wanted: &Value,
) -> Option<Value> {
    if !needs_full_response(&kind.name) {
        return None;
    }
    let mut other = wanted.clone();
    let metadata = other.get_mut("metadata")?.as_object_mut()?;
    metadata.insert("name".to_owned(), DRY_RUN_NAME.into());
    metadata.remove("ownerReferences");
    assigned_fields::clear_assigned(&kind.name, &mut other);
    let sender = KubeObjectWriter::new(api, true);
    let mut made = sender.create(object, kind, &other, true).await.ok()?;
    normalize::normalize(&kind.name, &mut made, kind.has_status_as_content());
    // Assigned values are not defaults, and the live metadata already matches the backup.
    assigned_fields::clear_assigned(&kind.name, &mut made);
    made["metadata"] = wanted["metadata"].clone();
    Some(made)
}
