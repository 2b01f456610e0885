//! Pauses or deletes the live objects that would make an operator replace a restored object, as the
//! `related` entries of operator rules describe.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use backup::restore::RestoreAction;
use futures::{StreamExt, stream};
use serde_json::Value;

use super::writer::CONFLICTS_MAX;
use super::{MAX_CONCURRENT_WRITES, ObjectResult, PlanExecutor};
use crate::api::kinds::{ServedKind, name_of};
use crate::api::list::{ListEvent, ListSelector, Lister};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::json_fields;
use crate::objects::name::ObjectName;
use crate::objects::operator_rules::RelatedObjects;
use crate::restore::plan::{DeletionTime, KubePlan, PlannedDeletion, StatusPause};
use crate::restore::rules::decide;
use crate::restore::{KubeOptions, RestoreCaller};

/// Time for an operator to see a change. It watches each kind separately, so it could otherwise see a
/// later change to another kind first.
const WATCH_DELAY: Duration = Duration::from_secs(1);

/// Adds the deletions and status pauses that the written objects need, and their warnings. An automatic
/// restore only warns, because it may change nothing except the objects that it is configured for.
pub(in crate::restore) async fn add_to_plan(plan: &mut KubePlan, options: &KubeOptions) {
    let mut listed = HashMap::new();
    let mut seen = HashSet::new();
    let mut warnings: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut warn = |text: String, name: &ObjectName| {
        warnings.entry(text).or_default().push(name.to_string());
    };
    for index in 0..plan.objects.len() {
        let object = &plan.objects[index];
        if !object.action.writes() || object.adapted.related.is_empty() {
            continue;
        }
        let restored: Value = backup::json::parse(&object.bytes).unwrap_or_default();
        let (cause, entries) = (object.name.clone(), object.adapted.related.clone());
        for related in entries {
            let Some(kind) = plan.kinds.get(&related.kind_name()).cloned() else { continue };
            let reason = &related.reason;
            let key = (kind.name.clone(), cause.namespace.clone().filter(|_| kind.namespaced));
            if let Entry::Vacant(entry) = listed.entry(key.clone()) {
                entry.insert(list(&plan.api, &kind, key.1.clone()).await);
            }
            let objects = match &listed[&key] {
                Ok(objects) => objects,
                Err(failure) => {
                    warn(
                        format!("cannot check {}, so {reason}: {failure}", kind.resource()),
                        &cause,
                    );
                    continue;
                }
            };
            for live in objects.iter().filter(|live| related.selects(&restored, live)) {
                let Some(name) = name_of(&kind, live) else { continue };
                if !seen.insert(name.clone()) {
                    if let Some(deletion) = plan.deletions.iter_mut().find(|it| it.name == name) {
                        deletion.causes.push(cause.clone());
                    }
                    continue;
                }
                if options.caller == RestoreCaller::Agent {
                    warn(format!("an automatic restore does not change it, so {reason}"), &name);
                } else if !related.delete {
                    let patch = Value::from(related.pause_status.clone());
                    let text = "its status is patched during the restore with";
                    warn(format!("{text} {patch}, because otherwise {reason}"), &name);
                    let (kind, cause) = (kind.clone(), cause.clone());
                    plan.status_pauses.push(StatusPause { name, kind, patch, cause });
                } else if let Some(obstacle) = decide::deletion_obstacle(&kind.name, live) {
                    warn(format!("{reason}. It is not deleted, because {obstacle}"), &name);
                } else if !options.journaled.contains(&name) {
                    plan_deletion(plan, &kind, name, live, &related, &cause);
                }
            }
        }
    }
    let warnings = warnings.into_iter();
    plan.warnings.extend(warnings.map(|(text, paths)| format!("{}: {text}", paths.join(", "))));
}

/// Plans to delete a related object, unless the user asked to restore it.
fn plan_deletion(
    plan: &mut KubePlan,
    kind: &ServedKind,
    name: ObjectName,
    live: &Value,
    related: &RelatedObjects,
    cause: &ObjectName,
) {
    let reason = format!("otherwise {}", related.reason);
    let action = plan.index_of(&name).map(|index| plan.objects[index].action);
    if matches!(action, None | Some(RestoreAction::Skip | RestoreAction::Unchanged)) {
        let time = DeletionTime::BeforeWrites;
        let deletion = PlannedDeletion::new(kind, name, live.clone(), time, &reason);
        plan.add_deletion(PlannedDeletion { causes: vec![cause.clone()], ..deletion });
    }
}

/// Lists the objects of a kind, except those that are being deleted.
async fn list(
    api: &KubeApi,
    kind: &ServedKind,
    namespace: Option<String>,
) -> Result<Vec<Value>, ApiFailure> {
    let mut objects = Vec::new();
    Lister::new(api, kind, ListSelector { namespace, ..ListSelector::default() })
        .all(|event| match event {
            ListEvent::Begin => objects.clear(),
            ListEvent::Object(object) => objects.push(*object),
        })
        .await?;
    objects.retain(|object| object["metadata"]["deletionTimestamp"].is_null());
    Ok(objects)
}

/// Notes on failed status patches, each with the restored object that needed the patch.
pub(crate) type PauseFailures<'a> = Vec<(&'a ObjectName, String)>;

impl<'a> PlanExecutor<'a> {
    /// Applies the plan's status pauses.
    pub(crate) async fn pause_related(&self) -> PauseFailures<'a> {
        let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let with_time = |patch: &Value| {
            let mut patch = patch.clone();
            json_fields::for_each_string(&mut patch, "", &mut |_, text| {
                *text = text.replace("{now}", &now);
            });
            patch
        };
        self.patch_statuses("paused", with_time).await
    }

    /// Gives operators time to see the changes so far, if the plan affects related objects.
    pub(crate) async fn wait_for_operators(&self) {
        let deletes = self.plan.deletions.iter().any(|it| it.time == DeletionTime::BeforeWrites);
        if !self.dry_run && (deletes || !self.plan.status_pauses.is_empty()) {
            tokio::time::sleep(WATCH_DELAY).await;
        }
    }

    /// Removes the fields that the status pauses set, and adds all failures to the results.
    pub(crate) async fn resume_related(
        &self,
        mut failures: PauseFailures<'a>,
        done: &mut BTreeMap<usize, ObjectResult>,
    ) {
        if !self.dry_run && !self.plan.status_pauses.is_empty() {
            self.wait_for_operators().await;
            let inverse = |patch: &Value| {
                let fields = patch.as_object().into_iter().flatten();
                let set = fields.filter(|(_, value)| !value.is_null());
                set.map(|(key, _)| (key.clone(), Value::Null)).collect::<Value>()
            };
            failures.extend(self.patch_statuses("resumed", inverse).await);
        }
        for (cause, note) in failures {
            let index = self.plan.index_of(cause);
            if let Some(result) = index.and_then(|index| done.get_mut(&index)) {
                result.lacks.push(note);
            }
        }
    }

    async fn patch_statuses(
        &self,
        verb: &str,
        convert: impl Fn(&Value) -> Value,
    ) -> PauseFailures<'a> {
        if self.plan.validation.is_read_only && self.dry_run {
            return Vec::new();
        }
        let pauses: &'a [StatusPause] = &self.plan.status_pauses;
        let patches: Vec<Value> = pauses.iter().map(|pause| convert(&pause.patch)).collect();
        let results: Vec<Result<(), ApiFailure>> = stream::iter(0..pauses.len())
            .map(|index| self.patch_status(&pauses[index], &patches[index]))
            .buffered(MAX_CONCURRENT_WRITES)
            .collect()
            .await;
        let failures = pauses.iter().zip(results).filter_map(|(pause, result)| {
            let failure = result.err().filter(|failure| *failure != ApiFailure::NotFound)?;
            Some((&pause.cause, format!("{} could not be {verb}: {failure}", pause.name)))
        });
        failures.collect()
    }

    /// Patches a status with an update, because operators' roles for users often lack `patch` on it.
    async fn patch_status(&self, pause: &StatusPause, patch: &Value) -> Result<(), ApiFailure> {
        let mut tries = 0;
        loop {
            let mut live = pause.kind.read(self.api, &pause.name).await?;
            let mut status = live["status"].take();
            json_patch::merge(&mut status, patch);
            tries += 1;
            match self.sender.put_status(&pause.name, &pause.kind, &live["metadata"], &status).await
            {
                Err(ApiFailure::Conflict(_)) if tries <= CONFLICTS_MAX => {}
                written => return written.map(drop),
            }
        }
    }
}
