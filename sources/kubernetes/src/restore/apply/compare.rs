//! Compares planned objects with the live cluster.
//!
//! A few objects of a kind are fetched individually; many are listed. Only differing objects are
//! kept in memory, because most objects in a large cluster match.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::OnceLock;

use futures::{StreamExt, stream};
use serde_json::Value;
use zeroize::Zeroizing;

use super::status;
use crate::api::kinds::{ServedKind, name_of};
use crate::api::list::{ListEvent, ListSelector, Lister};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::{json_fields, managed_fields, normalize, operator_rules, run_detection};
use crate::restore::plan::{LiveObject, PlannedObject};
use crate::restore::rules::decide::{LiveObjectState, differing_fields, foreign_finalizer};
use crate::restore::rules::{assigned_fields, legacy_addresses};
use crate::restore::tokens;

/// Maximum number of objects of a kind to fetch individually. Larger sets are listed.
const SINGLE_MAX: usize = 20;
const MAX_CONCURRENT_GETS: usize = 8;
/// Number of kinds compared concurrently, so that the server prepares one page while another is
/// parsed.
const MAX_CONCURRENT_KINDS: usize = 4;
/// Maximum number of differing fields to name.
const FIELDS_MAX: usize = 5;

impl LiveObject {
    pub(crate) fn of(kind: &ServedKind, mut object: Value) -> Self {
        let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
        let (version, uid) = (text("resourceVersion"), text("uid"));
        object["apiVersion"] = kind.api_version().into();
        object["kind"] = kind.name.kind.clone().into();
        let keeps_status = kind.has_status_as_content();
        let managers = managed_fields::to_back_up(&object, keeps_status);
        normalize::normalize(&kind.name, &mut object, keeps_status);
        Self { bytes: normalize::encode(&object), whole: None, managers, version, uid }
    }

    /// Compares with `bytes`, ignoring the planned object's volatile fields and temporary patch.
    pub(crate) fn matches(&self, planned: &PlannedObject, bytes: &[u8]) -> bool {
        let (kind, adapted) = (&planned.name.kind, &planned.adapted);
        if planned.volatile_fields().next().is_none()
            && adapted.pause.is_none()
            && adapted.without_pause.is_none()
        {
            return assigned_fields::is_same(kind, &self.bytes, bytes);
        }
        let [live, wanted] = [&self.bytes[..], bytes].map(|bytes| {
            let mut object = backup::json::parse(bytes).unwrap_or_default();
            adapted.pause.iter().for_each(|patch| patch.revert(&mut object));
            adapted.without_pause.iter().for_each(|patch| json_patch::merge(&mut object, patch));
            for pointer in planned.volatile_fields() {
                json_fields::remove(&mut object, pointer);
            }
            normalize::encode(&object)
        });
        assigned_fields::is_same(kind, &live, &wanted)
    }

    /// Returns the object as a backup would store it.
    pub(crate) fn backup_form(&self) -> &Zeroizing<Vec<u8>> {
        self.whole.as_ref().unwrap_or(&self.bytes)
    }

    /// Returns the paths of the fields that differ from the planned object.
    pub(crate) fn differing_fields(&self, object: &PlannedObject) -> Vec<String> {
        let live = self.value();
        let wanted = object.target.with_defaults.as_ref().unwrap_or(&object.bytes);
        let mut wanted = backup::json::parse(wanted).unwrap_or_default();
        assigned_fields::fill(&object.name.kind, &live, &mut wanted);
        let fields = differing_fields(&live, &wanted, FIELDS_MAX);
        let is_status = fields.is_empty() && live.get("status").is_some();
        if is_status { vec!["status".to_owned()] } else { fields }
    }

    /// Returns whether this equals another normalized object, ignoring owner references. The
    /// cluster removes those when an owner is deleted without cascading.
    pub(crate) fn equals_ignoring_owners(&self, other: &[u8]) -> bool {
        let without_owners = |bytes: &[u8]| {
            let mut value: Value = backup::json::parse(bytes).unwrap_or_default();
            let metadata = value.get_mut("metadata").and_then(Value::as_object_mut);
            metadata.map(|metadata| metadata.remove("ownerReferences"));
            value
        };
        *self.bytes == *other || without_owners(&self.bytes) == without_owners(other)
    }

    /// Returns the content whose change invalidates a plan. It omits the status, the finalizers, which
    /// an overwrite keeps, and the fields that are volatile in the planned object.
    pub(crate) fn reviewed_form(&self, planned: Option<&PlannedObject>) -> Zeroizing<Vec<u8>> {
        let mut value = self.value();
        let volatile =
            planned.into_iter().flat_map(PlannedObject::volatile_fields).map(String::as_str);
        for pointer in ["/status", "/metadata/finalizers"].into_iter().chain(volatile) {
            json_fields::remove(&mut value, pointer);
        }
        if planned.is_some_and(|it| it.target.needs_new_token) {
            tokens::remove_generated_keys(&mut value);
        }
        normalize::encode(&value)
    }

    /// Returns whether this current state may be replaced, given the state that the plan was made
    /// for. Restoring other objects can change it in ways that lose nothing: a PVC is bound, an owner
    /// reference is removed, a restored owner adopts it, or an operator writes the backed-up content
    /// first.
    pub(crate) fn may_replace(&self, reviewed: &Self, planned: &PlannedObject) -> bool {
        let (now, before) =
            (self.reviewed_form(Some(planned)), reviewed.reviewed_form(Some(planned)));
        let owners = crate::restore::rules::order::owners(&planned.name, &self.value());
        assigned_fields::is_same(&planned.name.kind, &now, &before)
            || self.equals_ignoring_owners(&reviewed.bytes)
                && owners.iter().all(|owner| planned.backup.owners.contains(owner))
            || self.matches(planned, &planned.bytes)
    }

    /// Returns the normalized object as JSON.
    pub(crate) fn value(&self) -> Value {
        backup::json::parse(&self.bytes).unwrap_or_default()
    }
}

/// The observed state of one planned object.
#[derive(Debug, Clone)]
pub(crate) struct ObjectObservation {
    pub(crate) found: LiveObjectState,
    /// The live object, if it differs.
    pub(crate) live: Option<LiveObject>,
    pub(crate) uid: Option<String>,
    /// The UIDs in its owner references.
    pub(crate) owner_uids: Vec<String>,
    /// See [`assigned_fields::is_released`].
    pub(crate) is_released: bool,
    /// Whether it has no status.
    pub(crate) lacks_status: bool,
    /// See [`managed_fields::is_owned_by_restore`].
    pub(crate) is_owned_by_restore: bool,
    /// See [`managed_fields::is_unfinished`].
    pub(crate) is_unfinished: bool,
    /// Whether an earlier restore left it paused.
    pub(crate) is_paused: bool,
    /// For a terminating object, the reasons why its deletion is blocked.
    pub(crate) waits_for: Vec<String>,
}

impl ObjectObservation {
    const ABSENT: Self = Self {
        found: LiveObjectState::Absent,
        live: None,
        uid: None,
        owner_uids: Vec::new(),
        is_released: false,
        lacks_status: false,
        is_owned_by_restore: false,
        is_unfinished: false,
        is_paused: false,
        waits_for: Vec::new(),
    };

    /// Describes an object that no longer matches `expected`. `written` is its UID, if the restore
    /// wrote it.
    pub(crate) fn describe_change(
        &self,
        expected: &PlannedObject,
        written: Option<&str>,
    ) -> String {
        let (state, change) = match (&self.live, self.found) {
            (Some(live), _) => (
                format!("it differs in {}", live.differing_fields(expected).join(", ")),
                if written == Some(&live.uid) { "changed" } else { "replaced" },
            ),
            (None, LiveObjectState::Ending) => ("it is being deleted".to_owned(), "deleted"),
            (None, _) => ("it no longer exists".to_owned(), "deleted"),
        };
        match written {
            Some(_) => format!(
                "{state}, because a controller or webhook in the cluster {change} the restored object"
            ),
            None => state,
        }
    }

    pub(crate) fn of(kind: &ServedKind, mut existing: Value, wanted: &PlannedObject) -> Self {
        if wanted.target.needs_new_token {
            tokens::remove_generated_keys(&mut existing);
        }
        let is_ending = existing["metadata"]["deletionTimestamp"].is_string();
        let waits_for = if is_ending { deletion_blockers(&existing) } else { Vec::new() };
        let uid = existing["metadata"]["uid"].as_str().map(str::to_owned);
        let owner_uids = owner_uids(&existing);
        let is_released = assigned_fields::is_released(&kind.name, &existing);
        let lacks_status = status::is_missing(&existing);
        let is_paused = super::pause::is_patched(&existing)
            && wanted.adapted.pause.as_ref().is_none_or(|it| !it.is_lifted(&existing));
        let (is_owned_by_restore, is_unfinished) = (
            managed_fields::is_owned_by_restore(&existing),
            managed_fields::is_unfinished(&existing),
        );
        let is_owned_by_restore = is_owned_by_restore
            || wanted.backup.managers.is_some() && managed_fields::has_no_managers(&existing);
        let keeps_status =
            wanted.backup.has_whole_status || run_detection::is_finished(&kind.name, &existing);
        let status = existing.get("status").filter(|_| keeps_status).cloned();
        let status = status.or_else(|| {
            operator_rules::essential_status(&kind.name, &existing).filter(|_| kind.has_status)
        });
        let managers = managed_fields::to_back_up(&existing, keeps_status);
        let mut live = LiveObject::of(kind, existing);
        let is_it = |bytes: &[u8]| live.matches(wanted, bytes);
        let is_same = || {
            is_it(&status::with_inline_status(kind, wanted))
                || wanted.target.with_defaults.as_ref().is_some_and(|wanted| is_it(wanted))
                || {
                    let mut value = wanted.value();
                    !legacy_addresses::canonicalize(&kind.name, &mut value).is_empty()
                        && is_it(&normalize::encode(&value))
                }
        };
        let (found, live) = match is_ending {
            true => (LiveObjectState::Ending, None),
            false if is_same() => (LiveObjectState::Same, None),
            false => {
                if status.is_some() || managers.is_some() {
                    let mut value = live.value();
                    if let Some(status) = status {
                        value["status"] = status;
                    }
                    managed_fields::put(&mut value, managers);
                    live.whole = Some(normalize::encode(&value));
                }
                (LiveObjectState::Different, Some(live))
            }
        };
        Self {
            found,
            live,
            uid,
            owner_uids,
            is_released,
            lacks_status,
            is_owned_by_restore,
            is_unfinished,
            is_paused,
            waits_for,
        }
    }
}

/// Returns the reasons why a deletion is blocked: the object's finalizers and, for a namespace, its
/// conditions.
fn deletion_blockers(object: &Value) -> Vec<String> {
    let conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    let conditions = conditions.filter(|condition| {
        condition["status"] == "True"
            && condition["type"].as_str().is_some_and(|name| name.starts_with("Namespace"))
    });
    let messages =
        conditions.filter_map(|condition| condition["message"].as_str()).map(str::to_owned);
    let finalizers = object["metadata"]["finalizers"].as_array().into_iter().flatten();
    let finalizers = finalizers.filter_map(Value::as_str);
    let foreign = foreign_finalizer(object);
    let describe = |name: &str| {
        let risk =
            if Some(name) == foreign { ", which may delete what the object manages" } else { "" };
        format!("waiting for the finalizer {name}{risk}")
    };
    messages.chain(finalizers.map(describe)).collect()
}

/// Returns the sorted UIDs of an object's owner references.
pub(crate) fn owner_uids(object: &Value) -> Vec<String> {
    let owners = object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    let mut uids: Vec<String> =
        owners.filter_map(|owner| owner["uid"].as_str().map(str::to_owned)).collect();
    uids.sort_unstable();
    uids
}

/// The result of observing one object.
pub(crate) type ObservationResult = Result<ObjectObservation, ApiFailure>;

/// Observes the objects and returns the results in the same order. An unreadable kind does not
/// affect other kinds, but no more requests are sent once the server is unreachable.
pub(crate) async fn observe(api: &KubeApi, objects: &[PlannedObject]) -> Vec<ObservationResult> {
    let mut groups: BTreeMap<String, (&ServedKind, Vec<usize>)> = BTreeMap::new();
    for (index, object) in objects.iter().enumerate() {
        let Some(kind) = &object.kind else { continue };
        groups.entry(kind.url(None)).or_insert_with(|| (kind, Vec::new())).1.push(index);
    }
    let mut looks = vec![Ok(ObjectObservation::ABSENT); objects.len()];
    let silent = OnceLock::new();
    let mut looking = stream::iter(groups.into_values())
        .map(|(kind, indexes)| observe_kind(api, kind, objects, indexes, &silent))
        .buffer_unordered(MAX_CONCURRENT_KINDS);
    while let Some(found) = looking.next().await {
        for (index, look) in found {
            looks[index] = look;
        }
    }
    looks
}

/// Observes the objects of one kind. `silent` is set to the failure once the server is found to be
/// unreachable.
async fn observe_kind(
    api: &KubeApi,
    kind: &ServedKind,
    objects: &[PlannedObject],
    indexes: Vec<usize>,
    silent: &OnceLock<ApiFailure>,
) -> Vec<(usize, ObservationResult)> {
    let all = |failure: &ApiFailure| {
        indexes.iter().map(|index| (*index, Err(failure.clone()))).collect::<Vec<_>>()
    };
    if let Some(failure) = silent.get() {
        return all(failure);
    }
    let listed = match indexes.len() > SINGLE_MAX {
        true => Some(observe_by_listing(api, kind, objects, &indexes).await),
        false => None,
    };
    // A user with permissions in some namespaces cannot list across all of them, and one object can
    // make a list unparsable.
    let listed = listed
        .filter(|it| !matches!(it, Err(ApiFailure::Forbidden { .. } | ApiFailure::Answer(_))));
    let looks = if let Some(listed) = listed {
        listed.unwrap_or_else(|failure| all(&failure))
    } else {
        let single = |index: usize| async move {
            let object = &objects[index];
            let look = match kind.read(api, &object.name).await {
                Ok(live) => Ok(ObjectObservation::of(kind, live, object)),
                Err(ApiFailure::NotFound) => Ok(ObjectObservation::ABSENT),
                Err(failure) => Err(failure),
            };
            (index, look)
        };
        stream::iter(indexes.clone())
            .map(single)
            .buffer_unordered(MAX_CONCURRENT_GETS)
            .collect()
            .await
    };
    let failures = || looks.iter().filter_map(|(_, look)| look.as_ref().err());
    let of_server = failures().find(|failure| failure.is_connection_failure());
    if let Some(failure) = of_server.or_else(|| failures().find(|failure| failure.is_failed()))
        && api.is_down(failure).await
    {
        let failure = silent.get_or_init(|| ApiFailure::OutOfReach(failure.to_string()));
        return all(failure);
    }
    looks
}

async fn observe_by_listing(
    api: &KubeApi,
    kind: &ServedKind,
    objects: &[PlannedObject],
    indexes: &[usize],
) -> Result<Vec<(usize, ObservationResult)>, ApiFailure> {
    let wanted: HashMap<_, usize> =
        indexes.iter().map(|index| (&objects[*index].name, *index)).collect();
    let namespaces: HashSet<Option<&str>> =
        wanted.keys().map(|name| name.namespace.as_deref()).collect();
    let only = match namespaces.len() {
        1 => namespaces.into_iter().next().flatten(),
        _ => None,
    };
    let which = ListSelector { namespace: only.map(str::to_owned), ..ListSelector::default() };
    let mut found = Vec::new();
    let read = Lister::new(api, kind, which)
        .all(|listed| match listed {
            ListEvent::Begin => found.clear(),
            ListEvent::Object(live) => {
                let index = name_of(kind, &live).and_then(|name| wanted.get(&name));
                let Some(index) = index else { return };
                found.push((*index, Ok(ObjectObservation::of(kind, *live, &objects[*index]))));
            }
        })
        .await;
    match read {
        // The namespace or the kind does not exist.
        Ok(_) | Err(ApiFailure::NotFound) => Ok(found),
        Err(failure) => Err(failure),
    }
}
