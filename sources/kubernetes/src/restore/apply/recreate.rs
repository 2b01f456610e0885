//! Deletes and recreates an object whose immutable field differs.
//!
//! The cluster removes the old owner reference from its dependents, so they are attached to the new
//! object, even if they are not part of this restore.

use std::sync::Arc;

use backup::restore::{ConflictPolicy, FailureReason, RestoreAction};
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::rejections::classify;
use super::writer::{CONFLICTS_MAX, merge_patch_request};
use super::{ObjectResult, PlanExecutor};
use crate::api::ApiFailure;
use crate::api::kinds::{ServedKind, name_of};
use crate::api::list::{ListEvent, ListSelector, Lister};
use crate::objects::name::ObjectName;
use crate::restore::plan::{LiveObject, PlannedObject};
use crate::restore::rules::decide;

/// Number of kinds listed concurrently.
const MAX_CONCURRENT_KINDS: usize = 8;

/// An object with one of its owner references.
#[derive(Clone)]
pub(crate) struct Dependent {
    pub(crate) kind: ServedKind,
    pub(crate) name: ObjectName,
    /// The owner reference.
    pub(crate) owner: Value,
}

impl PlanExecutor<'_> {
    /// Deletes the live object and creates the restored one. `message` explains why it cannot be
    /// updated. The outer `Err` is the object's final result.
    pub(crate) async fn recreate(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        live: &LiveObject,
        value: &mut Value,
        notes: &mut Vec<String>,
        message: &str,
    ) -> Result<Result<Value, ApiFailure>, ObjectResult> {
        let of_others = || self.plan.recreation_obstacles.get(&object.name).cloned();
        let own = decide::deletion_obstacle(&kind.name, &live.value());
        if let Some((reason, obstacle)) =
            own.map(|it| (FailureReason::Unrestorable, it)).or_else(of_others)
        {
            let note = format!("{message}; it is not recreated, because {obstacle}");
            return Err(ObjectResult::failed(reason, note));
        }
        if self.policy != ConflictPolicy::Recreate {
            return Err(ObjectResult::failed(FailureReason::Immutable, message));
        }
        if let Err(refusal) = self.sender.check_recreate(object, kind, value).await {
            return Err(ObjectResult::failed(
                classify(&refusal),
                format!("{refusal}; the existing object was not changed"),
            ));
        }
        if self.dry_run {
            return Err(self.predict_recreation(object, kind, live, message).await);
        }
        let owned = self.dependents_of(&object.name, &live.uid).await;
        let kinds = self.kinds.read().await.clone();
        let made = match self.sender.generated_by(&object.name, &live.uid, &kinds).await {
            Ok(made) => made,
            Err(failure) => return Ok(Err(failure)),
        };
        let noted = self.sender.record_dependents(&object.name, &live.uid, &made, &owned).await;
        match self.sender.delete(object, kind, live).await {
            Ok(true) => notes.extend(self.sender.delete_generated(made).await),
            Ok(false) => {
                let note = "it was deleted for recreation but still exists: a finalizer is blocking the deletion, or \
                            kube-controller-manager is not running";
                return Err(ObjectResult::failed(FailureReason::Terminating, note));
            }
            Err(failure) => return Ok(Err(failure)),
        }
        self.uids.write().await.insert(object.name.clone(), None);
        let made = match self.send_with_retries(object, kind, value, notes, true).await {
            Ok(made) => made,
            Err(failure) => {
                let done = self.roll_back(object, kind, live, &owned, &failure).await;
                if self.uid(&object.name).await.is_ok_and(|uid| uid.is_some()) {
                    self.sender.delete_records(&noted).await;
                }
                return Err(done);
            }
        };
        let uid = made["metadata"]["uid"].as_str().map(str::to_owned);
        self.uids.write().await.insert(object.name.clone(), uid);
        let left = self.reattach_dependents(&object.name, &owned).await;
        if left.is_none() {
            self.sender.delete_records(&noted).await;
        }
        notes.extend(left);
        Ok(Ok(made))
    }

    /// Recreates the previous object after the server rejected its replacement.
    async fn roll_back(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        live: &LiveObject,
        owned: &[Dependent],
        refusal: &ApiFailure,
    ) -> ObjectResult {
        let mut before: Value = backup::json::parse(&live.bytes).unwrap_or_default();
        // References to owners that no longer exist are dropped.
        let _ = self.resolve_owners(&object.name, &mut before).await;
        ObjectResult::failed(
            classify(refusal),
            match self.send_with_retries(object, kind, &mut before, &mut Vec::new(), true).await {
                Ok(made) => {
                    let uid = made["metadata"]["uid"].as_str().map(str::to_owned);
                    self.uids.write().await.insert(object.name.clone(), uid);
                    let managers = live.managers.as_ref();
                    let _ = self
                        .sender
                        .return_ownership(&object.name, kind, Some(made), managers)
                        .await;
                    let _ = self.reattach_dependents(&object.name, owned).await;
                    format!("{refusal}; the previous object was put back")
                }
                Err(_) => format!(
                    "{refusal}; THE PREVIOUS OBJECT WAS DELETED and could not be put back. Restore it from \
                 the backup or safety file that holds the overwritten data"
                ),
            },
        )
    }

    /// Returns an object's dependents, except those that it regenerates and those whose owners this
    /// restore sets anyway.
    pub(crate) async fn dependents_of(&self, owner: &ObjectName, uid: &str) -> Vec<Dependent> {
        let mut known = self.owned.lock().await;
        let all = match known.get(&owner.namespace) {
            Some(all) => all.clone(),
            None => {
                let all = Arc::new(self.all_dependents(owner.namespace.as_ref()).await);
                known.insert(owner.namespace.clone(), all.clone());
                all
            }
        };
        drop(known);
        let made = decide::generated_kind(&owner.kind);
        let is_restored = |name: &ObjectName| {
            self.plan
                .index_of(name)
                .is_some_and(|place| self.plan.objects[place].action != RestoreAction::Skip)
        };
        let owned = all.iter().filter(|owned| owned.owner["uid"] == uid);
        let owned = owned.filter(|owned| made.as_ref() != Some(&owned.kind.name));
        owned.filter(|owned| !is_restored(&owned.name)).cloned().collect()
    }

    /// Lists all objects that have owner references. Unreadable kinds are skipped.
    async fn all_dependents(&self, namespace: Option<&String>) -> Vec<Dependent> {
        let kinds = self.kinds.read().await.clone();
        let kinds = kinds.listable().filter(|kind| kind.namespaced || namespace.is_none());
        let kinds: Vec<ServedKind> = kinds.cloned().collect();
        let listed = stream::iter(kinds).map(|kind| async move {
            let mut found = Vec::new();
            let which = ListSelector { namespace: namespace.cloned(), ..ListSelector::default() };
            let read = Lister::new(self.api, &kind, which).all(|listed| match listed {
                ListEvent::Begin => found.clear(),
                ListEvent::Object(object) => {
                    let owners = object["metadata"]["ownerReferences"].as_array();
                    let Some(name) = name_of(&kind, &object) else { return };
                    found.extend(owners.into_iter().flatten().map(|owner| Dependent {
                        kind: kind.clone(),
                        name: name.clone(),
                        owner: owner.clone(),
                    }));
                }
            });
            let _ = read.await;
            found
        });
        listed.buffer_unordered(MAX_CONCURRENT_KINDS).concat().await
    }

    /// Points the dependents' owner references to the new owner. Returns a message if any update
    /// fails.
    pub(crate) async fn reattach_dependents(
        &self,
        owner: &ObjectName,
        owned: &[Dependent],
    ) -> Option<String> {
        let uid = self.uid(owner).await.ok().flatten()?;
        let mut left = None;
        for Dependent { kind, name, owner } in owned {
            let mut owner = owner.clone();
            owner["uid"] = uid.clone().into();
            if let Err(failure) = self.add_owner_reference(kind, name, &owner).await {
                left = Some(format!(
                    "cannot update the owner reference of its dependent {name}: {failure}"
                ));
            }
        }
        left
    }

    async fn add_owner_reference(
        &self,
        kind: &ServedKind,
        name: &ObjectName,
        owner: &Value,
    ) -> Result<(), ApiFailure> {
        let operation = kind.describe_request("patch", name.namespace.as_deref());
        let mut tries = 0;
        loop {
            let live = match kind.read(self.api, name).await {
                Err(ApiFailure::NotFound) => return Ok(()),
                live => live?,
            };
            let metadata = &live["metadata"];
            let mut owners = metadata["ownerReferences"].as_array().cloned().unwrap_or_default();
            if owners.iter().any(|known| known["uid"] == owner["uid"]) {
                return Ok(());
            }
            owners.push(owner.clone());
            let version = &metadata["resourceVersion"];
            let patch =
                json!({"metadata": {"resourceVersion": version, "ownerReferences": owners}});
            let request = || merge_patch_request(kind, name, &patch);
            tries += 1;
            match self.api.write(name, &operation, request).await {
                Err(ApiFailure::Conflict(_)) if tries <= CONFLICTS_MAX => {}
                written => {
                    return self.sender.return_ownership(name, kind, Some(written?), None).await;
                }
            }
        }
    }
}
