//! Finds the autoscalers of workloads that are restored without replicas.

use std::collections::{BTreeMap, BTreeSet};

use backup::opened::OpenedBackup;
use serde_json::Value;

use super::selection::read_backed_up;
use crate::api::kinds::name_of;
use crate::objects::autoscaler;
use crate::objects::name::{KindName, ObjectName};
use crate::restore::plan::{IdleAutoscaler, KubePlan, PlannedObject};
use crate::restore::{KubeOptions, KubeRestoreError};

pub(super) async fn find(
    plan: &mut KubePlan,
    backup: &OpenedBackup,
    options: &KubeOptions,
) -> Result<(), KubeRestoreError> {
    let has_zero = |object: &&PlannedObject| {
        let field = match autoscaler::is_horizontal(&object.name.kind) {
            true => r#""minReplicas":0"#,
            false if object.name.kind.group == "apps" || object.name.kind.is_extension() => {
                r#""replicas":0"#
            }
            false => return false,
        };
        str::from_utf8(&object.bytes).is_ok_and(|json| json.contains(field))
    };
    let namespaces: BTreeSet<&String> =
        plan.objects.iter().filter(has_zero).flat_map(|it| &it.name.namespace).collect();
    let kind = plan.kinds.get(&KindName::new("autoscaling", "HorizontalPodAutoscaler"));
    let Some(kind) = kind.filter(|_| !namespaces.is_empty()) else { return Ok(()) };
    let mut autoscalers: BTreeMap<ObjectName, Value> = BTreeMap::new();
    for namespace in &namespaces {
        let live = plan.list_live(&kind.name, Some(namespace)).await.unwrap_or_default();
        autoscalers.extend(live.into_iter().filter_map(|it| Some((name_of(kind, &it)?, it))));
    }
    let written = plan.objects.iter().filter(|it| it.name.kind == kind.name && it.action.writes());
    autoscalers.extend(written.map(|it| (it.name.clone(), it.value())));
    let recorded = read_backed_up(backup, options, |name| autoscalers.contains_key(name)).await?;
    let idle = autoscalers.into_iter().filter_map(|(name, object)| {
        let (workload, least) = autoscaler::scaling(&name, &object)?;
        let was_idle = recorded.get(&name).and_then(autoscaler::is_idle);
        (least == 0 && was_idle != Some(false)).then_some(IdleAutoscaler {
            name,
            workload,
            is_recorded: was_idle.is_some(),
        })
    });
    plan.idle_autoscalers = idle.collect();
    Ok(())
}
