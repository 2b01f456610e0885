//! Adds the PVCs of the selected workloads, if their volumes still exist. A workload would otherwise
//! start on empty volumes, or not at all.

use std::collections::{BTreeSet, HashSet};

use backup::opened::OpenedBackup;
use backup::restore::contents;
use serde_json::Value;

use super::LiveVolumes;
use crate::objects::name::ObjectName;
use crate::objects::stateful_set::{claim_prefixes, ordinal};
use crate::objects::{json_fields, requirements};
use crate::restore::plan::{PlannedObject, SelectedObject, join_names};
use crate::restore::rules::{decide, order};
use crate::restore::{KubeOptions, KubeRestoreError};

/// Returns the PVCs that are not selected, and that a selected object or its StatefulSet uses or owns.
pub(crate) async fn select(
    backup: &OpenedBackup,
    options: &KubeOptions,
    objects: &[PlannedObject],
) -> Result<Vec<SelectedObject>, KubeRestoreError> {
    if options.choice.selects_everything() || options.is_undo() || !options.namespaces.is_empty() {
        return Ok(Vec::new());
    }
    let users = || objects.iter().filter(|it| !it.is_dependency && decide::may_run_pods(&it.name));
    let namespaces: HashSet<&Option<String>> = users().map(|it| &it.name.namespace).collect();
    let known: HashSet<&ObjectName> = objects.iter().map(|it| &it.name).collect();
    let mut others = Vec::new();
    for (index, item) in backup.manifest().items.iter().enumerate() {
        let name = ObjectName::parse(&item.key.path).filter(|name| {
            (decide::is_claim(name) || name.kind.is("apps", "StatefulSet"))
                && namespaces.contains(&name.namespace)
                && !known.contains(name)
                && options.choice.matches_source(item)
                && !options.choice.exclude.matches(&item.key.path)
        });
        others.extend(name.map(|name| SelectedObject { index, name, is_dependency: true }));
    }
    if !others.iter().any(|it| decide::is_claim(&it.name)) {
        return Ok(Vec::new());
    }
    // An idle workload needs its data once it runs again.
    let required = users().filter_map(|it| {
        let mut object = it.value();
        for field in ["/spec/replicas", "/spec/suspend"] {
            json_fields::remove(&mut object, field);
        }
        requirements::of(&it.name, &object)
    });
    let mut used: HashSet<ObjectName> = required.flatten().collect();
    if users().any(|it| it.name.kind.is_extension()) {
        let contents = contents(backup, &Vec::from_iter(others.iter().map(|it| it.index))).await?;
        for SelectedObject { index, name, .. } in &others {
            let value = contents.get(index).and_then(|it| backup::json::parse(it).ok());
            let value: Value = value.unwrap_or_default();
            if order::owners(name, &value).iter().any(|owner| known.contains(owner)) {
                used.extend(
                    requirements::of(name, &value).into_iter().flatten().chain([name.clone()]),
                );
            }
        }
    }
    // A StatefulSet that is scaled down still has the PVCs of its former replicas.
    let sets = Vec::from_iter(
        users().map(|it| (&it.name.namespace, Vec::from_iter(claim_prefixes(&it.value())))),
    );
    let is_of_set = |name: &ObjectName| {
        sets.iter().any(|(namespace, prefixes)| {
            **namespace == name.namespace && ordinal(&name.name, prefixes).is_some()
        })
    };
    others.retain(|it| {
        decide::is_claim(&it.name) && (used.contains(&it.name) || is_of_set(&it.name))
    });
    Ok(others)
}

/// Removes those of the `added` PVCs whose volume is gone, or belongs to another PVC, and warns of them.
pub(crate) fn keep_rescuable(
    objects: &mut Vec<PlannedObject>,
    added: &BTreeSet<ObjectName>,
    volumes: &LiveVolumes,
) -> Option<String> {
    let lost =
        objects.iter().filter(|it| added.contains(&it.name) && it.backup.lost_volume.is_some());
    let lost = Vec::from_iter(lost.map(|it| it.path.clone()));
    let exists = |name: String| volumes.may_have_data(&name);
    objects.retain(|it| !added.contains(&it.name) || it.volume().is_some_and(exists));
    (!lost.is_empty()).then(|| {
        format!(
            "the selected workloads will not have the earlier data of these PVCs, whose volumes are missing \
             or bound to other PVCs: {}",
            join_names(lost)
        )
    })
}
