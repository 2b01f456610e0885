//! Resolves owner references to the UIDs in the target cluster. References to owners that are
//! restored later are added once those exist.

use std::collections::{BTreeMap, HashMap};

use backup::restore::{FailureReason, ItemOutcome, RestoreAction};
use futures::{StreamExt, stream};
use serde_json::Value;

use super::compare::{ObjectObservation, owner_uids};
use super::rejections::describe_failure;
use super::{MAX_CONCURRENT_WRITES, ObjectResult, PlanExecutor};
use crate::api::ApiFailure;
use crate::objects::name::ObjectName;
use crate::objects::terminating;
use crate::restore::plan::{LiveObject, PlannedObject, served};
use crate::restore::rules::decide::{self, LiveObjectState};
use crate::restore::rules::order::owners;

impl PlanExecutor<'_> {
    /// Returns whether an otherwise unchanged object refers to a deleted object: a recreated owner,
    /// which would get it garbage-collected, or a volume's former PVC.
    pub(crate) async fn is_stale(&self, object: &PlannedObject) -> bool {
        if object.target.is_released
            || object.backup.owners.is_empty()
            || !self.plan.may_relink(object)
        {
            return object.target.is_released;
        }
        let mut value: Value = backup::json::parse(&object.bytes).unwrap_or_default();
        let _ = self.resolve_owners(&object.name, &mut value).await;
        owner_uids(&value).iter().any(|uid| !object.target.owner_uids.contains(uid))
    }

    /// Rewrites such an object so that it refers to the current objects.
    pub(crate) async fn refresh_references(&self, object: &PlannedObject) -> ObjectResult {
        let kind = match &object.kind {
            Some(kind) => Some(kind.clone()),
            None => served(&*self.kinds.read().await, object),
        };
        let Some(kind) = &kind else {
            return ObjectResult::not_served();
        };
        let mut again = object.clone();
        match kind.read(self.api, &object.name).await {
            Ok(existing) => {
                let ObjectObservation { found, live, .. } =
                    ObjectObservation::of(kind, existing.clone(), object);
                let is_alike = live.is_some_and(|live| live.equals_ignoring_owners(&object.bytes));
                if found != LiveObjectState::Same && !is_alike {
                    return ObjectResult::failed(
                        FailureReason::Changed,
                        "it changed after the restore was planned, and was not overwritten",
                    );
                }
                again.target.live = Some(LiveObject::of(kind, existing));
                again.action = RestoreAction::Overwrite;
            }
            Err(ApiFailure::NotFound) => {
                (again.action, again.target.uid) = (RestoreAction::Create, None)
            }
            Err(failure) => return ObjectResult::rejected(&failure),
        }
        let mut done = self.write(&again).await;
        if done.note.is_empty() || done.prediction.unvalidated_cause.is_some() {
            let cause = match (object.target.is_released, object.target.owner_uids.is_empty()) {
                (true, _) => "its claimRef to the UID of a deleted PVC is cleared",
                (false, true) => "its missing owner reference is added",
                (false, false) => "its reference to the UID of a deleted owner is updated",
            };
            let separator = if done.note.is_empty() { "" } else { "; " };
            done.note = format!("{}{separator}{cause}", done.note);
        }
        done
    }

    /// Updates the owner references of objects that were created before their owners, or whose
    /// owners were recreated.
    pub(crate) async fn update_owner_references(&self, done: &mut BTreeMap<usize, ObjectResult>) {
        let owned = |(index, _): &(&usize, &ObjectResult)| {
            !self.plan.objects[**index].backup.owners.is_empty()
        };
        let renewed = stream::iter(done.iter().filter(owned))
            .map(|(index, result)| async move {
                let object = &self.plan.objects[*index];
                Some((*index, self.update_owners_of(object, result).await?))
            })
            .buffer_unordered(MAX_CONCURRENT_WRITES);
        let renewed: Vec<Option<(usize, ObjectResult)>> = renewed.collect().await;
        done.extend(renewed.into_iter().flatten());
    }

    /// Updates an object's owner references if necessary, and returns its new result.
    async fn update_owners_of(
        &self,
        object: &PlannedObject,
        result: &ObjectResult,
    ) -> Option<ObjectResult> {
        if result.outcome == ItemOutcome::Unchanged && result.expected.is_none() {
            return if self.is_stale(object).await {
                Some(self.refresh_references(object).await)
            } else {
                None
            };
        }
        result.expected.as_ref().filter(|_| !self.dry_run)?;
        let mut value: Value = backup::json::parse(&object.bytes).unwrap_or_default();
        let _ = self.resolve_owners(&object.name, &mut value).await;
        if owner_uids(&value).iter().all(|uid| result.owners.contains(uid)) {
            return None;
        }
        let named = if result.owners.is_empty() {
            // A server-side apply adds the references without disturbing concurrent changes.
            let mut again = PlannedObject { action: RestoreAction::Create, ..object.clone() };
            again.target.live = None;
            again.target.uid = self.uid(&object.name).await.ok().flatten();
            self.write(&again).await
        } else {
            self.refresh_references(object).await
        };
        let (outcome, note) = match named.outcome {
            ItemOutcome::Failed => {
                let note = format!("its owner reference could not be restored: {}", named.note);
                (ItemOutcome::NotEqual, note)
            }
            _ => (result.outcome, result.note.clone()),
        };
        let failure = named.failure.clone().or_else(|| result.failure.clone());
        Some(ObjectResult { outcome, note, failure, is_unfinished: result.is_unfinished, ..named })
    }

    /// Sets owner references to the UIDs in this cluster. Returns a note for each dropped one.
    pub(crate) async fn resolve_owners_with_notes(
        &self,
        object: &PlannedObject,
        value: &mut Value,
    ) -> Vec<String> {
        let note = |(owner, failure): (String, Option<ApiFailure>)| {
            let cause = match failure {
                Some(failure) => format!("cannot be read: {}", describe_failure(&failure)),
                None if self.dry_run && self.is_planned_owner(object, &owner) => return None,
                None => "does not exist or is being deleted".to_owned(),
            };
            Some(format!(
                "the reference to its owner {owner} is dropped, because the owner {cause}"
            ))
        };
        self.resolve_owners(&object.name, value).await.into_iter().filter_map(note).collect()
    }

    /// Returns whether a dry run would create this owner, which is named as in
    /// [`Self::resolve_owners`].
    fn is_planned_owner(&self, object: &PlannedObject, owner: &str) -> bool {
        let is_it = |name: &&ObjectName| format!("{}/{}", name.kind.kind, name.name) == owner;
        object.backup.owners.iter().filter(is_it).any(|name| {
            self.plan.index_of(name).is_some_and(|index| self.plan.objects[index].action.writes())
        })
    }

    /// Sets owner references to the UIDs in this cluster. Returns the dropped owners, with the
    /// error for those that could not be read.
    pub(crate) async fn resolve_owners(
        &self,
        name: &ObjectName,
        value: &mut Value,
    ) -> Vec<(String, Option<ApiFailure>)> {
        let mut uids: HashMap<String, Result<String, ApiFailure>> = HashMap::new();
        for owner in owners(name, value) {
            let key = format!("{}/{}", owner.kind.kind, owner.name);
            if matches!(uids.get(&key), Some(Ok(_))) {
                continue;
            }
            if let Some(uid) = self.uid(&owner).await.transpose() {
                uids.insert(key, uid);
            }
        }
        let dropped = decide::resolve_owners(value, |reference| {
            let text = |field: &str| reference[field].as_str().unwrap_or_default();
            uids.get(&format!("{}/{}", text("kind"), text("name")))?.clone().ok()
        });
        dropped
            .into_iter()
            .map(|owner| {
                let reason = uids.remove(&owner).and_then(Result::err);
                (owner, reason)
            })
            .collect()
    }

    pub(crate) async fn uid(&self, name: &ObjectName) -> Result<Option<String>, ApiFailure> {
        if let Some(uid) = self.uids.read().await.get(name) {
            return Ok(uid.clone());
        }
        // A reference to a terminating owner would get its dependent deleted.
        let planned = self.plan.index_of(name).map(|index| &self.plan.objects[index].target);
        if let Some(target) = planned.filter(|it| it.uid.is_some()) {
            return Ok(target.uid.clone().filter(|_| !target.is_terminating || target.is_swapped));
        }
        let kind = self.kinds.read().await.get(&name.kind).cloned();
        let Some(kind) = kind.filter(|kind| kind.namespaced == name.namespace.is_some()) else {
            return Ok(None);
        };
        let uid = match kind.read(self.api, name).await {
            Ok(found) if terminating::deletion_timestamp(&found).is_some() => None,
            Ok(found) => found["metadata"]["uid"].as_str().map(str::to_owned),
            Err(ApiFailure::NotFound) => None,
            Err(failure) => return Err(failure),
        };
        self.uids.write().await.insert(name.clone(), uid.clone());
        Ok(uid)
    }
}
