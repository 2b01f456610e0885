//! Warns of retained volumes that a restore does not return to their PVCs. If GitOps has recreated a
//! workload before the chosen backup, everything is equal, and these volumes still have the data.

use std::collections::HashSet;

use backup::restore::RestoreAction;

use crate::objects::json_fields::text;
use crate::objects::name::KindName;
use crate::restore::KubeOptions;
use crate::restore::plan::{KubePlan, join_names};
use crate::restore::rules::{assigned_fields, decide, reclaim};
use crate::volume_guard::marks::erasure_date;

/// Names the released volumes of the planned PVCs, and of the namespaces in which a custom resource is
/// created, or is restored without any PVC. Its operator may need them.
pub(crate) async fn warning(plan: &KubePlan, options: &KubeOptions) -> Option<String> {
    let has_claims = plan.objects.iter().any(|it| decide::is_claim(&it.name));
    let operated = plan.objects.iter().filter(|it| {
        it.name.kind.is_extension()
            && !it.is_dependency
            && (it.action == RestoreAction::Create || !has_claims)
    });
    let operated: HashSet<&str> = operated.filter_map(|it| it.name.namespace.as_deref()).collect();
    let is_in_place = !options.is_undo() && !options.is_for_team() && options.namespaces.is_empty();
    if !is_in_place || !has_claims && operated.is_empty() {
        return None;
    }
    let kind = KindName::new("", "PersistentVolume");
    let volumes = plan.list_live(&kind, None).await.ok()?;
    let released = volumes
        .iter()
        .filter(|it| assigned_fields::is_released(&kind, it) && reclaim::is_retained(it));
    let claim_kind = plan.kinds.get(&KindName::new("", "PersistentVolumeClaim"))?;
    let mut left = Vec::new();
    for volume in released {
        let (name, user) = (text(&volume["metadata"]["name"]), &volume["spec"]["claimRef"]);
        let (namespace, user) = (text(&user["namespace"]), text(&user["name"]));
        let claim = claim_kind.object(Some(namespace), user);
        let is_unused = match plan.index_of(&claim) {
            Some(at) => plan.objects[at].volume().as_deref() != Some(name),
            None => operated.contains(namespace),
        };
        if is_unused {
            let live = plan.read_live(vec![claim]).await;
            let is_replaced = live
                .iter()
                .flat_map(|it| &it.1)
                .any(|it| assigned_fields::replaced_volume(it) == Some(name));
            let bin = erasure_date(volume).map(|it| format!(", in the bin until {it}"));
            let bin = bin.unwrap_or_default();
            left.extend((!is_replaced).then(|| format!("{name} (of {namespace}/{user}{bin})")));
        }
    }
    (!left.is_empty()).then(|| {
        format!(
            "this restore does not use these released volumes, which may have earlier data: {}. To return \
             to one, restore its PVC from a backup that has it; `strongroom history pvc/NAME` shows when \
             a PVC changed",
            join_names(left)
        )
    })
}
