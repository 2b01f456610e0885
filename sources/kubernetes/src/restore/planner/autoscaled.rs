//! Leaves the replica count of a workload to its live autoscaler.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;

use crate::api::kinds::{ServedKind, name_of};
use crate::api::list::{ListSelector, Lister};
use crate::api::storage_version;
use crate::objects::name::ObjectName;
use crate::objects::{autoscaler, json_fields, managed_fields, normalize};
use crate::restore::KubeOptions;
use crate::restore::apply::compare::ObservationResult;
use crate::restore::plan::KubePlan;
use crate::restore::rules::decide::LiveObjectState;
use crate::restore::rules::order;

const REPLICAS: &str = "/spec/replicas";

/// Marks the autoscaled workloads, gives them their live count, and updates their observations.
pub(super) async fn keep_replicas(
    plan: &mut KubePlan,
    looks: &mut [ObservationResult],
    options: &KubeOptions,
) {
    let (autoscalers, unlisted) = list_autoscalers(plan).await;
    for (name, live) in autoscalers {
        let Some((workload, least)) = autoscaler::scaling(&name, &live) else { continue };
        let planned = plan.index_of(&name).map(|at| plan.objects[at].value());
        let retargeted = planned.and_then(|it| autoscaler::scaling(&name, &it));
        let stays = retargeted.is_none_or(|it| it.0 == workload)
            && !order::owners(&name, &live)
                .iter()
                .chain([&name])
                .any(|it| options.deleted.contains(it));
        let Some(index) = plan.index_of(&workload).filter(|_| stays) else { continue };
        let (Ok(seen), Some(kind)) = (&mut looks[index], &plan.objects[index].kind) else {
            continue;
        };
        let pointer = count_pointer(plan, kind).await;
        let object = &mut plan.objects[index];
        let mut wanted = object.value();
        let now = seen.live.as_ref().map_or_else(|| wanted.clone(), |it| it.value());
        let count = now.pointer(&pointer).and_then(Value::as_u64);
        // A count of zero disables an autoscaler, unless it is the autoscaler's own choice.
        let is_stopped =
            count == Some(0) && (least > 0 || autoscaler::is_idle(&live) == Some(false));
        let before =
            object.adapted.untransformed.as_ref().and_then(|it| backup::json::parse(it).ok());
        if is_stopped || before.is_some_and(|it| it.pointer(&pointer) != wanted.pointer(&pointer)) {
            continue;
        }
        if json_fields::copy(&now, &mut wanted, &pointer) {
            object.bytes = Arc::new(normalize::encode(&wanted));
        }
        object.target.autoscaled_count = Some(pointer);
        let Some(live) = &seen.live else { continue };
        // The backup's owner of the count would otherwise reset it, if it no longer applies one.
        if let (Some(earlier), Some(now)) = (&mut object.backup.managers, &live.managers) {
            managed_fields::keep_owners(Arc::make_mut(earlier), now, "replicas");
        }
        if live.matches(object, &object.bytes) {
            (seen.found, seen.live) = (LiveObjectState::Same, None);
        }
    }
    for (object, look) in plan.objects.iter_mut().zip(looks) {
        if object.name.namespace.as_ref().is_some_and(|it| unlisted.contains(it))
            && let Some(live) = look.as_ref().ok().and_then(|it| it.live.as_ref())
            && live.value().pointer(REPLICAS) != object.value().pointer(REPLICAS)
        {
            let note = "autoscalers cannot be listed, so it is unknown whether one manages its replica count";
            object.backup.left_behind.push(note.to_owned());
        }
    }
}

/// Returns the live autoscalers around the planned workloads, and the namespaces in which they are unknown.
async fn list_autoscalers(plan: &KubePlan) -> (Vec<(ObjectName, Value)>, BTreeSet<String>) {
    let workloads = plan.objects.iter().filter(|it| autoscaler::is_scalable(&it.name.kind));
    let namespaces: BTreeSet<&String> = workloads.flat_map(|it| &it.name.namespace).collect();
    let (mut found, mut unlisted) = (Vec::new(), BTreeSet::new());
    let kinds: Vec<_> =
        plan.kinds.listable().filter(|it| autoscaler::is_autoscaler(&it.name)).collect();
    for kind in kinds {
        let list = |namespace| {
            Lister::new(&plan.observer, kind, ListSelector { namespace, ..ListSelector::default() })
                .collect()
        };
        let named = |it: Value| Some((name_of(kind, &it)?, it));
        if namespaces.len() > 1
            && let Ok(all) = list(None).await
        {
            found.extend(all.into_iter().filter_map(named));
            continue;
        }
        for &namespace in &namespaces {
            match list(Some(namespace.clone())).await {
                Ok(all) => found.extend(all.into_iter().filter_map(named)),
                Err(_) => unlisted.extend([namespace.clone()]),
            }
        }
    }
    (found, unlisted)
}

/// Returns the JSON pointer to the field that a kind's `scale` subresource sets.
async fn count_pointer(plan: &KubePlan, kind: &ServedKind) -> String {
    if !kind.name.is_extension() {
        return REPLICAS.to_owned();
    }
    let crd =
        storage_version::definition(&plan.observer, &plan.kinds, kind).await.unwrap_or_default();
    let version = json_fields::elements(&crd["spec"]["versions"])
        .iter()
        .find(|it| it["name"] == kind.version);
    let path = version.and_then(|it| it["subresources"]["scale"]["specReplicasPath"].as_str());
    path.unwrap_or(REPLICAS).replace('.', "/")
}
