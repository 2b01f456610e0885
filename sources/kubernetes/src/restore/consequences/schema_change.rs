//! Finds the fields and versions that existing objects lose when their CRD is overwritten.

use std::collections::{BTreeMap, BTreeSet};

use backup::restore::RestoreAction;
use serde_json::Value;

use super::{DataLoss, join_names};
use crate::api::kinds::name_of;
use crate::api::list::{ListSelector, Lister};
use crate::api::pruned_fields;
use crate::objects::json_fields::{elements, text};
use crate::objects::name::ObjectName;
use crate::objects::{normalize, terminating};
use crate::restore::apply::rejections::describe_failure;
use crate::restore::plan::{KubePlan, LiveObject, PrunedObject};

fn versions(definition: &Value) -> impl Iterator<Item = &Value> {
    elements(&definition["spec"]["versions"]).iter()
}

fn schema<'a>(definition: &'a Value, version: &str) -> Option<&'a Value> {
    versions(definition).find(|it| it["name"] == version).map(|it| &it["schema"]["openAPIV3Schema"])
}

fn names_with<'a>(definition: &'a Value, flag: &str) -> Vec<&'a str> {
    versions(definition).filter(|it| it[flag] == true).map(|it| text(&it["name"])).collect()
}

/// Returns the objects that lose fields under the planned CRD at `index`, and notes the versions
/// that it no longer serves. Objects that are overwritten or in `deleted` lose nothing more.
pub(super) async fn pruned_objects(
    plan: &mut KubePlan,
    index: usize,
    deleted: &BTreeSet<ObjectName>,
) -> Option<DataLoss> {
    let object = &mut plan.objects[index];
    let (live, wanted) = (object.target.live.as_ref()?.value(), object.value());
    let kind = terminating::crd_kind(&object.name, &live)?;
    let (served, still_served) = (names_with(&live, "served"), names_with(&wanted, "served"));
    let lost: Vec<_> = served.iter().filter(|it| !still_served.contains(it)).collect();
    if !lost.is_empty() {
        let note = format!("its objects can no longer be read as {}", join_names(lost));
        object.backup.left_behind.push(note);
    }
    // The server rejects a CRD that lacks the current storage version.
    let stored = *names_with(&live, "storage").first()?;
    schema(&wanted, stored).filter(|_| wanted["spec"]["preserveUnknownFields"] != true)?;
    let has_webhook = wanted["spec"]["conversion"]["strategy"] == "Webhook";
    let mut found: BTreeMap<ObjectName, (PrunedObject, BTreeSet<String>)> = BTreeMap::new();
    // An object is pruned when it is read from storage, and again when it is next stored.
    for version in names_with(&wanted, "storage").into_iter().chain([stored]) {
        let read_as = format!("{}/{}", kind.group, if has_webhook { version } else { stored });
        let fallback = || plan.kinds.get(&kind).filter(|_| !has_webhook);
        let Some(kind) = plan.kinds.in_version(&kind, &read_as).or_else(fallback) else { continue };
        let (had, has) = (schema(&live, &kind.version)?, schema(&wanted, version)?);
        let ignored = pruned_fields::ignored_fields(kind.has_status);
        if !pruned_fields::may_drop(had, has, ignored) {
            continue;
        }
        let listed = match Lister::new(&plan.api, kind, ListSelector::default()).collect().await {
            Ok(listed) => listed,
            Err(failure) => {
                let cause = describe_failure(&failure);
                let description = format!("remove any fields that this schema lacks ({cause})");
                return Some(DataLoss { description, ..DataLoss::default() });
            }
        };
        for object in listed {
            let Some(name) = name_of(kind, &object) else { continue };
            let action = plan.index_of(&name).map(|index| plan.objects[index].action);
            let live = LiveObject::saved(kind, &name, object);
            let mut remainder = live.value();
            let fields = pruned_fields::prune(&mut remainder, had, has, ignored);
            let is_replaced =
                matches!(action, Some(RestoreAction::Overwrite | RestoreAction::Conflict));
            if !fields.is_empty() && !is_replaced && !deleted.contains(&name) {
                let remainder = normalize::encode(&remainder);
                let object = PrunedObject { name: name.clone(), live, remainder };
                found.entry(name).or_insert((object, BTreeSet::new())).1.extend(fields);
            }
        }
    }
    let fields: BTreeSet<&String> = found.values().flat_map(|(_, fields)| fields).collect();
    let description = format!("remove {} from {}", join_names(fields), join_names(found.keys()));
    let mut loss = DataLoss { description, ..DataLoss::default() };
    for (object, fields) in found.into_values() {
        loss.warnings.push(format!("{} loses {}", object.name, Vec::from_iter(fields).join(", ")));
        loss.pruned.push(object);
    }
    (!loss.pruned.is_empty()).then_some(loss)
}
