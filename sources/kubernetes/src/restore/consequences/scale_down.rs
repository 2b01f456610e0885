//! Finds the PVCs that a StatefulSet's retention policy deletes once the StatefulSet is written.

use super::{DataLoss, join_names};
use crate::api::ApiFailure;
use crate::api::list::{ListSelector, Lister};
use crate::objects::json_fields::text;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::stateful_set::{claim_prefixes, ordinal, ordinals, retention};
use crate::restore::apply::rejections::describe_failure;
use crate::restore::plan::{KubePlan, PlannedObject};

/// Returns the PVCs of the replicas that a StatefulSet with `whenScaled: Delete` loses.
pub(super) async fn deleted_claims(plan: &KubePlan, set: &PlannedObject) -> Option<DataLoss> {
    let name = Some(&set.name).filter(|it| it.kind.kind == "StatefulSet")?;
    let (live, wanted) = (set.target.live.as_ref().map(|it| it.value()), &set.value());
    // A field that the backup lacks is removed only by a second request.
    let policy =
        retention(wanted, "whenScaled").or_else(|| retention(live.as_ref()?, "whenScaled"));
    let (before, after) = (live.as_ref().map(ordinals).unwrap_or_default(), ordinals(wanted));
    let prefixes: Vec<String> = live.iter().chain([wanted]).flat_map(claim_prefixes).collect();
    (!prefixes.is_empty() && policy == Some("Delete")).then_some(())?;
    let namespace = name.namespace.as_deref();
    let kind = plan.kinds.get(&KindName::new("", "PersistentVolumeClaim"))?;
    let selector = ListSelector { namespace: namespace.map(str::to_owned), ..Default::default() };
    let listed = match Lister::new(&plan.api, kind, selector).metadata().collect().await {
        Ok(listed) => listed,
        Err(failure) => {
            let description = format!(
                "delete the removed replicas' PVCs (whenScaled: Delete; {})",
                describe_failure(&failure)
            );
            let shrinks = before.clone().any(|ordinal| !after.contains(&ordinal));
            return shrinks.then(|| DataLoss { description, ..DataLoss::default() });
        }
    };
    let mut claims = Vec::new();
    for claim in listed.iter().map(|claim| text(&claim["metadata"]["name"])) {
        let Some(ordinal) = ordinal(claim, &prefixes).filter(|it| !after.contains(it)) else {
            continue;
        };
        // The controller deletes a PVC with its pod, which may be an orphan that it adopts.
        let pod = format!("{}-{ordinal}", name.name);
        let pod = ObjectName { kind: KindName::new("", "Pod"), name: pod, ..name.clone() };
        let is_absent = async || plan.read_live(vec![pod]).await[0].1 == Err(ApiFailure::NotFound);
        if before.contains(&ordinal) || !is_absent().await {
            claims.push(kind.object(namespace, claim));
        }
    }
    let description =
        format!("delete {} and the data there (whenScaled: Delete)", join_names(&claims));
    (!claims.is_empty()).then(|| DataLoss { description, claims, ..DataLoss::default() })
}
