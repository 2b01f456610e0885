//! Finds the PVCs that a StatefulSet's retention policy deletes after a write.

use std::ops::Range;

use serde_json::Value;

use super::{DataLoss, join_names};
use crate::api::ApiFailure;
use crate::api::list::{ListSelector, Lister};
use crate::objects::json_fields::{elements, text};
use crate::objects::name::{KindName, ObjectName};
use crate::restore::apply::rejections::describe_failure;
use crate::restore::plan::{KubePlan, PlannedObject};

/// Returns a field of the retention policy, such as `whenScaled`.
pub(super) fn retention<'a>(set: &'a Value, field: &str) -> Option<&'a str> {
    set["spec"]["persistentVolumeClaimRetentionPolicy"][field].as_str()
}

/// Returns the names of a StatefulSet's PVCs, without the ordinal at the end.
pub(super) fn claim_prefixes(set: &Value) -> impl Iterator<Item = String> {
    let templates = elements(&set["spec"]["volumeClaimTemplates"]).iter();
    templates
        .map(|it| format!("{}-{}-", text(&it["metadata"]["name"]), text(&set["metadata"]["name"])))
}

/// Returns the ordinal of a PVC with one of these prefixes.
pub(super) fn ordinal(claim: &str, prefixes: &[String]) -> Option<u64> {
    prefixes.iter().find_map(|prefix| claim.strip_prefix(prefix)?.parse().ok())
}

fn ordinals(set: &Value) -> Range<u64> {
    let start = set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
    start..start + set["spec"]["replicas"].as_u64().unwrap_or(1)
}

/// Returns the StatefulSet that a write scales, as it is and as it will be.
async fn scaled_set(plan: &KubePlan, object: &PlannedObject) -> Option<(Option<Value>, Value)> {
    match object.name.kind.kind.as_str() {
        "StatefulSet" => {
            Some((object.target.live.as_ref().map(|live| live.value()), object.value()))
        }
        "HorizontalPodAutoscaler" => {
            let scaler = object.value();
            let target = &scaler["spec"]["scaleTargetRef"];
            (target["kind"] == "StatefulSet").then_some(())?;
            let kind = KindName::new(text(&target["apiVersion"]).split('/').next()?, "StatefulSet");
            let name =
                ObjectName { kind, name: text(&target["name"]).to_owned(), ..object.name.clone() };
            let live = plan.kinds.get(&name.kind)?.read(&plan.api, &name).await.ok()?;
            let (mut wanted, limit) = (live.clone(), scaler["spec"]["maxReplicas"].as_u64()?);
            wanted["spec"]["replicas"] = limit.min(live["spec"]["replicas"].as_u64()?).into();
            Some((Some(live), wanted))
        }
        _ => None,
    }
}

/// Returns the PVCs that are deleted because this write removes their pods.
pub(super) async fn deleted_claims(plan: &KubePlan, object: &PlannedObject) -> Option<DataLoss> {
    let (live, wanted) = scaled_set(plan, object).await?;
    // A field that the backup lacks is removed only by a second request.
    let policy =
        retention(&wanted, "whenScaled").or_else(|| retention(live.as_ref()?, "whenScaled"));
    (policy == Some("Delete")).then_some(())?;
    let (before, after) = (live.as_ref().map(ordinals).unwrap_or_default(), ordinals(&wanted));
    let prefixes: Vec<String> = live.iter().chain([&wanted]).flat_map(claim_prefixes).collect();
    let namespace = object.name.namespace.as_deref();
    let kind = plan.kinds.get(&KindName::new("", "PersistentVolumeClaim"))?;
    let selector = ListSelector { namespace: namespace.map(str::to_owned), ..Default::default() };
    let listed = match Lister::new(&plan.api, kind, selector).metadata().collect().await {
        Ok(listed) => listed,
        Err(failure) => {
            let cause = describe_failure(&failure);
            let description =
                format!("delete the removed replicas' PVCs (whenScaled: Delete; {cause})");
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
        let name = format!("{}-{ordinal}", text(&wanted["metadata"]["name"]));
        let pod = ObjectName { kind: KindName::new("", "Pod"), name, ..object.name.clone() };
        let is_absent = async || plan.read_live(vec![pod]).await[0].1 == Err(ApiFailure::NotFound);
        if before.contains(&ordinal) || !is_absent().await {
            claims.push(kind.object(namespace, claim));
        }
    }
    let description =
        format!("delete {} and the data there (whenScaled: Delete)", join_names(&claims));
    (!claims.is_empty()).then(|| DataLoss { description, claims, ..DataLoss::default() })
}
