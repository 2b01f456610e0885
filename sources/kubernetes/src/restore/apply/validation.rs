//! Validates a plan on the API server, and adds the predicted writes and notes to it.
//!
//! Validation runs the restore's own steps with `dryRun=All`, so the two cannot diverge.

use std::collections::{BTreeMap, HashMap};
use std::sync::Mutex;

use backup::restore::{
    ConflictPolicy, FailureReason, ItemOutcome, ItemReport, RestoreAction, RestoreError,
    RestoreRun, TargetReport,
};
use proto_types::{count, lock};
use serde_json::Value;
use tokio::sync::OnceCell;

use super::create::needs_full_response;
use super::pause::is_patched;
use super::rejections::describe_failure;
use super::{AppliedPlan, ObjectResult, PlanExecutor, admission};
use crate::api::kinds::ServedKind;
use crate::api::{ApiFailure, storage_version};
use crate::objects::name::{KindName, ObjectName};
use crate::objects::normalize;
use crate::restore::apply;
use crate::restore::plan::{KubePlan, KubeValidation, LiveObject, PlannedObject, served};
use crate::restore::rules::{decide, schema_defaults};

/// Maximum number of objects or fields that a warning names.
const NAMES_MAX: usize = 5;

/// Number of new Secrets or ConfigMaps in a namespace that the server always validates.
const SAMPLE_SIZE: usize = 100;

type KindInNamespace = (KindName, Option<String>);

/// The dry runs that created unmodified Secrets and ConfigMaps. An API server has accepted their
/// content before, so without admission controls only the kind and the namespace decide the result.
#[derive(Default)]
pub(crate) struct PlainDataResults {
    /// The number of accepted objects of each kind and namespace, or `None` after a rejection.
    accepted: Mutex<HashMap<KindInNamespace, Option<usize>>>,
    has_no_admission: OnceCell<bool>,
}

/// The findings of a dry run for one object, in addition to its outcome and notes.
#[derive(Default)]
pub(crate) struct Prediction {
    /// The outcome that the write would have had, and the reason why it was rejected.
    pub(crate) rejection: Option<(ItemOutcome, ApiFailure)>,
    /// Whether the server accepted the write.
    is_accepted: bool,
    /// Why the server could not validate the write.
    pub(crate) unvalidated_cause: Option<String>,
    /// Descriptions of further writes to the object.
    pub(crate) steps: Vec<String>,
}

/// Validates the plan and refines it. Returns the predicted report.
pub(crate) async fn validate(
    plan: &mut KubePlan,
    policy: ConflictPolicy,
    run: &RestoreRun<'_>,
) -> Result<TargetReport, RestoreError> {
    plan.validation = KubeValidation::default();
    let mut predicted = apply::apply(plan, policy, true, run).await?;
    let forbidden = missing_write_permission(&predicted);
    if forbidden.is_some() {
        // These rejections describe the user, not the objects, so discard their consequences.
        plan.validation.is_read_only = true;
        predicted = apply::apply(plan, policy, true, run).await?;
    }
    super::deletions::cancel_unneeded(plan, &mut predicted);
    let mut validation = refine(plan, &predicted);
    if let Some(example) = forbidden {
        validation.unvalidated_reason =
            Some(format!("you may not write any of these objects ({example})"));
    }
    plan.validation = validation;
    Ok(TargetReport { bytes_written: 0, ..predicted.report(plan) })
}

/// Returns one of the rejections if RBAC rejected every write.
fn missing_write_permission(predicted: &AppliedPlan) -> Option<String> {
    let mut example = None;
    for result in predicted.done.values() {
        match &result.prediction.rejection {
            Some((_, failure @ ApiFailure::Forbidden { .. })) => {
                example = example.or_else(|| Some(describe_failure(failure)));
            }
            Some(_) => return None,
            None if result.prediction.is_accepted => return None,
            None => {}
        }
    }
    let deletions = &predicted.deletions;
    let is_forbidden = |item: &&ItemReport| item.failure == Some(FailureReason::Forbidden.into());
    let of_deletions = deletions.failed.iter().find(is_forbidden).map(|item| item.note.clone());
    example.or(of_deletions).filter(|_| deletions.deleted.is_empty())
}

/// Derives the plan's actions, reasons and warnings from the predicted results.
fn refine(plan: &KubePlan, predicted: &AppliedPlan) -> KubeValidation {
    let mut refined = HashMap::new();
    let mut warnings: Vec<(&str, &str)> = Vec::new();
    let (mut unvalidated, mut relaxable) = (Vec::new(), Vec::new());
    for (index, result) in &predicted.done {
        let object = &plan.objects[*index];
        // The plan already has the warnings of rules and transforms.
        let is_new = |note: &&String| !object.adapted.warnings.contains(note);
        let mut notes: Vec<&String> = object.backup.left_behind.iter().filter(is_new).collect();
        let is_accepted = !matches!(result.outcome, ItemOutcome::Failed | ItemOutcome::Skipped);
        if is_accepted {
            notes.extend(&result.lacks);
        }
        let is_relinked = object.action == RestoreAction::Unchanged
            && (result.prediction.rejection.is_some()
                || is_accepted && result.outcome != ItemOutcome::Unchanged);
        let mut parts: Vec<&String> = vec![&object.reason];
        if let Some(cause) = &result.prediction.unvalidated_cause {
            unvalidated.push((&object.path, cause));
            let definition = object.kind.as_ref().map(storage_version::definition_of);
            relaxable.extend(definition.filter(|name| {
                object.action == RestoreAction::Create && plan.definitions.contains(name)
            }));
        }
        if is_accepted && !result.note.is_empty() {
            match result.prediction.unvalidated_cause.is_some() || is_relinked {
                true => parts.push(&result.note),
                false => notes.insert(0, &result.note),
            }
        }
        warnings.extend(notes.iter().map(|note| (object.path.as_str(), note.as_str())));
        let action = match object.action {
            RestoreAction::Unchanged if is_relinked => RestoreAction::Overwrite,
            RestoreAction::Unchanged if !result.prediction.steps.is_empty() => {
                RestoreAction::Adjust
            }
            action if action.writes() => action,
            _ => continue,
        };
        parts.extend(result.prediction.steps.iter().chain(notes).chain(&object.adapted.warnings));
        if action != object.action || parts.len() > 1 {
            let parts: Vec<&str> = parts.into_iter().map(String::as_str).collect();
            refined.insert(object.name.clone(), (action, parts.join("; ")));
        }
    }
    let mut warnings = grouped_warnings(warnings);
    relaxable.sort();
    relaxable.dedup();
    warnings.extend(relaxable.iter().filter(|_| !plan.validation.is_read_only).map(|name| {
        format!(
            "{name}: its schema is removed for a few seconds if it rejects an object that could \
             not be validated"
        )
    }));
    let unvalidated_reason = unvalidated.first().map(|(path, cause)| {
        let objects = count(unvalidated.len() as u64, "object");
        format!("the API server cannot check {objects} in advance, such as {path} ({cause})")
    });
    let is_read_only = plan.validation.is_read_only;
    KubeValidation { is_done: true, is_read_only, unvalidated_reason, warnings, refined }
}

/// Turns pairs of a path and a note into one warning for each distinct note.
pub(crate) fn grouped_warnings<'a>(
    notes: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Vec<String> {
    let mut paths_by_note: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (path, note) in notes {
        paths_by_note.entry(note).or_default().push(path);
    }
    let warning = |(note, paths): (&str, Vec<&str>)| {
        let named = paths[..paths.len().min(NAMES_MAX)].join(", ");
        match paths.len().saturating_sub(NAMES_MAX) {
            0 => format!("{named}: {note}"),
            more => format!("{named} and {more} more: {note}"),
        }
    };
    paths_by_note.into_iter().map(warning).collect()
}

impl KubePlan {
    /// Returns whether the restore may rewrite the references of an object that matches the backup.
    /// A validated plan must list that write, unless the restore itself replaces the owner.
    pub(crate) fn may_relink(&self, object: &PlannedObject) -> bool {
        let is_written = |name: &ObjectName| {
            self.index_of(name).is_some_and(|index| self.objects[index].action.writes())
        };
        let listed = self.validation.refined.get(&object.name);
        !self.validation.is_done
            || listed.is_some_and(|(action, _)| action.writes())
            || object.backup.owners.iter().any(is_written)
    }
}

impl PlanExecutor<'_> {
    /// Predicts the result of writing an object.
    pub(crate) async fn predict_write(&self, object: &PlannedObject) -> ObjectResult {
        let mut outcome = match object.action {
            RestoreAction::Create => ItemOutcome::Created,
            _ => ItemOutcome::Overwritten,
        };
        let obstacle = match self.plan.validation.is_read_only {
            true => Some("you may not write it".to_owned()),
            false => self.earlier.read().await.container_of(&object.name),
        };
        let cause = match obstacle {
            Some(cause) => cause,
            None => {
                let mut result = self.send_unless_known(object).await;
                result.prediction.is_accepted = result.outcome != ItemOutcome::Failed;
                let Some((attempted, failure)) = &result.prediction.rejection else {
                    return result;
                };
                outcome = *attempted;
                let cause = self.earlier.read().await.inconclusive_cause(object, failure);
                match cause {
                    Some(cause) => cause,
                    None => return result,
                }
            }
        };
        let mut value = backup::json::parse(&object.bytes).unwrap_or_default();
        let mut result = ObjectResult::new(outcome, format!("not validated: {cause}"));
        result.prediction.unvalidated_cause = Some(cause);
        result.lacks = self.resolve_owners_with_notes(object, &mut value).await;
        if outcome == ItemOutcome::Created && !object.remark.is_empty() {
            result.lacks.push(object.remark.to_owned());
        }
        if outcome != ItemOutcome::Overwritten {
            self.predict_new_uid(&object.name).await;
        }
        result
    }

    /// Sends a dry run, unless those of equivalent objects have shown that it would succeed.
    async fn send_unless_known(&self, object: &PlannedObject) -> ObjectResult {
        let is_plain = object.action == RestoreAction::Create
            && !needs_full_response(&object.name.kind)
            && object.adapted.untransformed.is_none()
            && object.adapted.rules.is_empty()
            && object.backup.owners.is_empty()
            && object.remark.is_empty()
            && !object.is_copy();
        if !is_plain {
            return self.send_object(object).await;
        }
        let PlainDataResults { accepted, has_no_admission } = &self.plain_data;
        let group = (object.name.kind.clone(), object.name.namespace.clone());
        let is_sampled = lock(accepted).get(&group).is_some_and(|it| *it >= Some(SAMPLE_SIZE));
        let check = || admission::ignores_plain_data(self.api, &self.plan.kinds);
        if is_sampled && *has_no_admission.get_or_init(check).await {
            self.predict_new_uid(&object.name).await;
            return ObjectResult::new(ItemOutcome::Created, "");
        }
        let result = self.send_object(object).await;
        let mut accepted = lock(accepted);
        let number = accepted.entry(group).or_insert(Some(0));
        *number = number.filter(|_| result.outcome != ItemOutcome::Failed).map(|it| it + 1);
        result
    }

    /// Records that an object will get a new UID, to which its dependents must then refer.
    pub(crate) async fn predict_new_uid(&self, name: &ObjectName) {
        self.uids.write().await.insert(name.clone(), Some(format!("new-{name}")));
    }

    /// Predicts the deletion and creation of an object whose replacement the server has accepted.
    /// `message` explains why it cannot be updated.
    pub(crate) async fn predict_recreation(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        live: &LiveObject,
        message: &str,
    ) -> ObjectResult {
        let kinds = self.kinds.read().await.clone();
        let generated = match self.sender.delete_reviewed(object, kind, live).await {
            Ok(()) => self.sender.generated_by(&object.name, &live.uid, &kinds).await,
            Err(failure) => Err(failure),
        };
        let generated = match generated {
            Ok(generated) => generated,
            Err(failure) => return ObjectResult::rejected(&failure),
        };
        let dependents = self.dependents_of(&object.name, &live.uid).await;
        let mut result = ObjectResult::new(ItemOutcome::Recreated, "");
        result.prediction.steps.push(format!("it is deleted and recreated, because {message}"));
        let deleted: Vec<String> = generated.iter().map(|(_, name, _)| name.to_string()).collect();
        let relinked: Vec<String> = dependents.iter().map(|it| it.name.to_string()).collect();
        for (names, effect) in [(deleted, "deletes"), (relinked, "updates the owner reference of")]
        {
            if !names.is_empty() {
                result.lacks.push(format!("recreating it {effect} {}", names.join(", ")));
            }
        }
        if !result.lacks.is_empty() {
            result.prediction.steps.push("a temporary Lease records its dependents".to_owned());
        }
        self.predict_new_uid(&object.name).await;
        result
    }

    /// Predicts the removal of an object's temporary patch. `is_blocked` is set if an object that it
    /// depends on would fail. Returns whether it would stay paused.
    pub(crate) async fn predict_resume(
        &self,
        object: &PlannedObject,
        is_blocked: bool,
        result: &mut ObjectResult,
    ) -> bool {
        let pause = object.adapted.pause.as_ref();
        let step = if object.action.writes() && pause.is_some_and(|patch| patch.is_applied) {
            "it is written with a temporary patch, which is reverted once the other objects exist"
        } else {
            let kind =
                served(&*self.kinds.read().await, object).filter(|_| object.target.lacks_status);
            let Some(kind) = kind else { return false };
            if !kind.read(self.api, &object.name).await.is_ok_and(|live| is_patched(&live)) {
                return false;
            }
            "an earlier restore left it paused, and it is resumed"
        };
        // With conflicts, the restore does not start at all.
        if is_blocked && self.plan.objects.iter().all(|it| it.action != RestoreAction::Conflict) {
            return true;
        }
        result.prediction.steps.push(step.to_owned());
        false
    }
}

/// Returns a note if the server would not store a custom resource as it was sent, for example
/// because its schema no longer has a field.
pub(crate) fn altered_fields(kind: &ServedKind, sent: &Value, response: &Value) -> Option<String> {
    if !kind.name.is_extension() {
        return None;
    }
    let (mut sent, mut stored) = (sent.clone(), LiveObject::of(kind, response.clone()).value());
    normalize::normalize(&kind.name, &mut sent, kind.has_status_as_content());
    stored["metadata"] = sent["metadata"].clone();
    (!schema_defaults::is_superset(&stored, &sent)).then(|| {
        let fields = decide::differing_fields(&stored, &sent, NAMES_MAX).join(", ");
        format!("it will differ from the backup, because the API server drops or changes {fields}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_equal_notes_become_one_warning() {
        let many = ["a", "b", "c", "d", "e", "f", "g"].map(|path| (path, "common"));
        assert_eq!(
            grouped_warnings(many.into_iter().chain([("a", "rare")])),
            ["a, b, c, d, e and 2 more: common", "a: rare"]
        );
    }
}
