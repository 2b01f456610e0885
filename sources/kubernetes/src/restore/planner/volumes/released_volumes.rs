//! Warns of retained volumes that a restore does not return to their PVCs. If GitOps has recreated a
//! workload before the chosen backup, everything is equal, and these volumes still have the data.

use std::collections::HashSet;

use backup::restore::RestoreAction;
use serde_json::Value;

use crate::objects::json_fields::text;
use crate::objects::name::KindName;
use crate::restore::KubeOptions;
use crate::restore::plan::{KubePlan, join_names};
use crate::restore::rules::{assigned_fields, decide, reclaim};

/// Names the released volumes of the planned PVCs, and of the namespaces in which a custom resource is
/// created, whose operator may need them.
pub(crate) async fn warning(plan: &KubePlan, options: &KubeOptions) -> Option<String> {
    let claims = || plan.objects.iter().filter(|it| decide::is_claim(&it.name));
    let operated = plan.objects.iter().filter(|it| {
        it.name.kind.is_extension() && it.action == RestoreAction::Create && !it.is_dependency
    });
    let operated: HashSet<&str> = operated.filter_map(|it| it.name.namespace.as_deref()).collect();
    let is_in_place = !options.is_undo() && !options.is_for_team() && options.namespaces.is_empty();
    if !is_in_place || claims().next().is_none() && operated.is_empty() {
        return None;
    }
    let kind = KindName::new("", "PersistentVolume");
    let is_left = |volume: &&Value| {
        let (name, user) = (text(&volume["metadata"]["name"]), &volume["spec"]["claimRef"]);
        let namespace = text(&user["namespace"]);
        let claim = claims().find(|it| {
            it.name.name == text(&user["name"]) && it.name.namespace.as_deref() == Some(namespace)
        });
        claim.map_or(operated.contains(namespace), |claim| {
            let live = claim.target.live.as_ref().map(|it| it.value()).unwrap_or_default();
            claim.volume().as_deref() != Some(name)
                && assigned_fields::replaced_volume(&live) != Some(name)
        })
    };
    let describe = |volume: &Value| {
        let (name, user) = (text(&volume["metadata"]["name"]), &volume["spec"]["claimRef"]);
        format!("{name} (of {}/{})", text(&user["namespace"]), text(&user["name"]))
    };
    let volumes = plan.list_live(&kind, None).await.ok()?;
    let released = volumes
        .iter()
        .filter(|it| assigned_fields::is_released(&kind, it) && reclaim::is_retained(it));
    let left = Vec::from_iter(released.filter(is_left).map(describe));
    (!left.is_empty()).then(|| {
        format!(
            "this restore does not use these released volumes, which may have earlier data: {}. To return \
             to one, restore its PVC from a backup that has it; `strongroom history pvc/NAME` shows when \
             a PVC changed",
            join_names(left)
        )
    })
}
