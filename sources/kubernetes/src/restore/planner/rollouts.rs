//! Plans how a workload returns to the rollout state that it had in the backup.

use backup::opened::{BackupReadError, OpenedBackup};
use backup::restore::contents;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::KubeApi;
use crate::api::kinds::ServedKinds;
use crate::api::list::{ListSelector, Lister};
use crate::objects::json_fields;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::rollout::{self, INCOMPLETE, NO_PODS};
use crate::restore::plan::{LiveObject, ObjectAdaptation, TemporaryPatch};
use crate::restore::rules::label_query::StructuredSelector;

pub(crate) const EXISTING_PODS_WARNING: &str = "its rollout is paused or partitioned, so existing pods may keep their \
    template. Deleting a StatefulSet can also delete its PVCs; if that is safe, you can restore \
    the pods too: delete it with its pods and restore it again";

/// Returns the form in which the workload's controller must see it first, if there is one. Warns about
/// pods that will not get the template that they had.
pub(crate) async fn initial_form(
    backup: &OpenedBackup,
    source: &str,
    name: &ObjectName,
    (object, status): (&Value, Option<&Value>),
    adapted: &mut ObjectAdaptation,
) -> Result<Option<Value>, BackupReadError> {
    if name.kind.is("batch", "Job") && object["spec"]["suspend"] != true && status.is_none() {
        adapted
            .creation_warnings
            .push("it had not finished, and starts again from the beginning".to_owned());
    }
    if !rollout::has_rollouts(&name.kind) {
        return Ok(None);
    }
    let recorded = status.map_or(Value::Null, |status| json!({"status": status}));
    let state = rollout::state(&recorded);
    if state == Some(INCOMPLETE)
        && rollout::partition(object) > 0
        && let Some(template) =
            revision_template(backup, source, name, &recorded["status"]["currentRevision"]).await?
    {
        adapted
            .creation_warnings
            .extend(rollout::partition_deviation(&recorded).map(str::to_owned));
        let mut initial = object.clone();
        initial["spec"]["template"] = template;
        return Ok(Some(initial));
    }
    let cause = match state {
        Some(INCOMPLETE) => Some("its rollout was incomplete, and some pods ran an older template"),
        None if rollout::is_held(object) => {
            Some("the backup does not record which template each pod ran")
        }
        _ => None,
    };
    adapted.warnings.extend(cause.map(|cause| format!("{cause}; all new pods get the current template. For the older one, restore a backup from before the rollout")));
    if object["spec"]["paused"] == true {
        adapted.stays_paused = state == Some(NO_PODS);
        return Ok((!adapted.stays_paused).then(|| object.clone()));
    }
    Ok(None)
}

/// Returns a warning if a StatefulSet gets another template, which some of its pods may never use.
pub(crate) fn stuck_pods_warning(
    name: &ObjectName,
    live: &LiveObject,
    wanted: &[u8],
) -> Option<String> {
    name.kind.is("apps", "StatefulSet").then_some(())?;
    let wanted: Value = backup::json::parse(wanted).ok()?;
    let spec = &wanted["spec"];
    (live.value()["spec"]["template"] != spec["template"]).then_some(())?;
    let pods = match spec["updateStrategy"]["type"] == "OnDelete" {
        true => "its pods keep the replaced template until you delete them",
        false if spec["podManagementPolicy"] == "Parallel" => return None,
        false => {
            "Kubernetes does not replace a pod that is not ready, so delete any pod that the replaced template broke"
        }
    };
    Some(pods.to_owned())
}

/// Returns the patch with which the controller records the template of `initial` as a revision.
pub(crate) fn temporary_patch(object: &Value, initial: &Value) -> Option<TemporaryPatch> {
    let mut first = object.clone();
    let spec = first.get_mut("spec")?.as_object_mut()?;
    // A Deployment that is created paused never gets a ReplicaSet.
    if spec.remove("paused").is_none() {
        spec.insert("template".to_owned(), initial["spec"]["template"].clone());
        spec.insert("replicas".to_owned(), 0.into());
    }
    Some(TemporaryPatch::between(object, &first, true))
}

async fn revision_template(
    backup: &OpenedBackup,
    source: &str,
    workload: &ObjectName,
    revision: &Value,
) -> Result<Option<Value>, BackupReadError> {
    let (kind, name) =
        (KindName::new("apps", "ControllerRevision"), json_fields::text(revision).to_owned());
    let path = ObjectName { kind, name, namespace: workload.namespace.clone() }.path();
    let index = backup
        .manifest()
        .items
        .iter()
        .position(|item| item.key.source == source && item.key.path == path);
    Ok(contents(backup, index.as_slice()).await?.values().find_map(|bytes| {
        let mut template =
            backup::json::parse(bytes).ok()?.pointer_mut("/data/spec/template")?.take();
        json_fields::remove(&mut template, "/$patch");
        Some(template)
    }))
}

/// Returns whether a StatefulSet may have pods in the cluster, which the temporary patch would delete.
pub(crate) async fn may_adopt_pods(
    api: &KubeApi,
    kinds: &ServedKinds,
    name: &ObjectName,
    workload: &Value,
) -> bool {
    let pods = async {
        let labels =
            StructuredSelector::deserialize(&workload["spec"]["selector"]).ok()?.to_query();
        let selector = ListSelector {
            namespace: name.namespace.clone(),
            ..ListSelector::with_labels(&labels)
        };
        Lister::new(api, kinds.get(&KindName::new("", "Pod"))?, selector).collect().await.ok()
    };
    name.kind.is("apps", "StatefulSet") && pods.await.is_none_or(|pods| !pods.is_empty())
}
