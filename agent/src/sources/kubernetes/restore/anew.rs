//! Deletes and recreates an object whose immutable field differs.
//!
//! The cluster removes the old owner reference from its dependents, so they are attached to the new
//! object, even if they are not part of this restore.

use std::sync::Arc;

use ::kube::api::{Patch, PatchParams, Request};
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::apply::{Done, Work};
use super::compare::Live;
use super::plan::PlannedObject;
use super::send::CONFLICTS_MAX;
use crate::kubernetes::api::ApiFailure;
use crate::kubernetes::decide;
use crate::kubernetes::kinds::Kind;
use crate::kubernetes::list::{Listed, Lister, Which};
use crate::kubernetes::managers::RESTORER;
use crate::kubernetes::name::ObjectName;
use crate::kubernetes::source::name_of;
use crate::restore::{Action, Outcome, Policy};

/// Number of kinds listed concurrently.
const KINDS_AT_ONCE: usize = 8;

/// An object with one of its owner references.
#[derive(Clone)]
pub(super) struct Owned {
    pub(super) kind: Kind,
    pub(super) name: ObjectName,
    /// The owner reference.
    pub(super) owner: Value,
}

impl Work<'_> {
    /// Deletes the live object and creates the restored one. `message` explains why it cannot be
    /// updated. The outer `Err` is the object's final result.
    pub(super) async fn make_anew(
        &self,
        object: &PlannedObject,
        kind: &Kind,
        live: &Live,
        value: &mut Value,
        notes: &mut Vec<String>,
        message: &str,
    ) -> Result<Result<Value, ApiFailure>, Done> {
        if self.policy != Policy::Recreate {
            return Err(Done::failed(format!(
                "{message}; use --on-conflict recreate to delete and recreate it"
            )));
        }
        if !decide::may_recreate(&kind.name, &live.value()) {
            return Err(Done::failed(format!(
                "{message}; it is not recreated, because deleting it could delete its contents or trigger \
                 a finalizer"
            )));
        }
        if let Err(refusal) = self.sender.would_make(object, kind, value).await {
            return Err(Done::failed(format!("{refusal}; the existing object was not changed")));
        }
        if self.dry_run {
            notes.push("it would be deleted and recreated".to_owned());
            return Err(Done::new(Outcome::Recreated, notes.join("; ")));
        }
        let owned = self.owned_by(&object.name, &live.uid).await;
        let kinds = self.kinds.read().await.clone();
        let made = match self.sender.made_by(&object.name, &live.uid, &kinds).await {
            Ok(made) => made,
            Err(failure) => return Ok(Err(failure)),
        };
        let noted = self.sender.note(&object.name, &live.uid, &made, &owned).await;
        match self.sender.delete(&object.name, kind, live, made).await {
            Ok(left) => notes.extend(left),
            Err(failure) => return Ok(Err(failure)),
        }
        self.uids.write().await.insert(object.name.clone(), None);
        let made = match self.send(object, kind, value, notes, true).await {
            Ok(made) => made,
            Err(failure) => {
                let done = self.put_back(object, kind, live, &owned, &failure).await;
                if self.uid(&object.name).await.is_ok_and(|uid| uid.is_some()) {
                    self.sender.forget(&noted).await;
                }
                return Err(done);
            }
        };
        let uid = made["metadata"]["uid"].as_str().map(str::to_owned);
        self.uids.write().await.insert(object.name.clone(), uid);
        let left = self.inherit(&object.name, &owned).await;
        if left.is_none() {
            self.sender.forget(&noted).await;
        }
        notes.extend(left);
        Ok(Ok(made))
    }

    /// Recreates the previous object after the server rejected its replacement.
    async fn put_back(
        &self,
        object: &PlannedObject,
        kind: &Kind,
        live: &Live,
        owned: &[Owned],
        refusal: &ApiFailure,
    ) -> Done {
        let mut before: Value = serde_json::from_slice(&live.bytes).unwrap_or_default();
        // References to owners that no longer exist are dropped.
        let _ = self.resolve_owners(&object.name, &mut before).await;
        Done::failed(match self.send(object, kind, &mut before, &mut Vec::new(), true).await {
            Ok(made) => {
                let uid = made["metadata"]["uid"].as_str().map(str::to_owned);
                self.uids.write().await.insert(object.name.clone(), uid);
                let managers = live.managers.as_ref();
                let _ = self.sender.give_back(&object.name, kind, Some(made), managers).await;
                let _ = self.inherit(&object.name, owned).await;
                format!("{refusal}; the previous object was put back")
            }
            Err(_) => format!(
                "{refusal}; THE PREVIOUS OBJECT WAS DELETED and could not be put back. Restore it from \
                 the backup or safety file that holds the overwritten data"
            ),
        })
    }

    /// Returns an object's dependents, except those that it regenerates and those whose owners this
    /// restore sets anyway.
    async fn owned_by(&self, owner: &ObjectName, uid: &str) -> Vec<Owned> {
        let mut known = self.owned.lock().await;
        let all = match known.get(&owner.namespace) {
            Some(all) => all.clone(),
            None => {
                let all = Arc::new(self.all_owned(owner.namespace.as_ref()).await);
                known.insert(owner.namespace.clone(), all.clone());
                all
            }
        };
        drop(known);
        let made = decide::makes(&owner.kind);
        let is_restored = |name: &ObjectName| {
            let place = self.plan.objects.binary_search_by(|object| object.name.cmp(name));
            place.is_ok_and(|place| self.plan.objects[place].action != Action::Skip)
        };
        let owned = all.iter().filter(|owned| owned.owner["uid"] == uid);
        let owned = owned.filter(|owned| made.as_ref() != Some(&owned.kind.name));
        owned.filter(|owned| !is_restored(&owned.name)).cloned().collect()
    }

    /// Lists all objects that have owner references. Unreadable kinds are skipped.
    async fn all_owned(&self, namespace: Option<&String>) -> Vec<Owned> {
        let kinds = self.kinds.read().await.clone();
        let kinds = kinds.listable().filter(|kind| kind.namespaced || namespace.is_none());
        let kinds: Vec<Kind> = kinds.cloned().collect();
        let listed = stream::iter(kinds).map(|kind| async move {
            let mut found = Vec::new();
            let which = Which { namespace: namespace.cloned(), ..Which::default() };
            let read = Lister::new(self.api, &kind, which).all(|listed| match listed {
                Listed::Begin => found.clear(),
                Listed::Object(object) => {
                    let owners = object["metadata"]["ownerReferences"].as_array();
                    let Some(name) = name_of(&kind, &object) else { return };
                    found.extend(owners.into_iter().flatten().map(|owner| Owned {
                        kind: kind.clone(),
                        name: name.clone(),
                        owner: owner.clone(),
                    }));
                }
            });
            let _ = read.await;
            found
        });
        listed.buffer_unordered(KINDS_AT_ONCE).concat().await
    }

    /// Points the dependents' owner references to the new owner. Returns a message if any update
    /// fails.
    pub(super) async fn inherit(&self, owner: &ObjectName, owned: &[Owned]) -> Option<String> {
        let uid = self.uid(owner).await.ok().flatten()?;
        let mut left = None;
        for Owned { kind, name, owner } in owned {
            let mut owner = owner.clone();
            owner["uid"] = uid.clone().into();
            if let Err(failure) = self.name_owner(kind, name, &owner).await {
                left = Some(format!(
                    "cannot update the owner reference of its dependent {name}: {failure}"
                ));
            }
        }
        left
    }

    async fn name_owner(
        &self,
        kind: &Kind,
        name: &ObjectName,
        owner: &Value,
    ) -> Result<(), ApiFailure> {
        let namespace = name.namespace.as_deref();
        let (url, asked) = (kind.url(namespace), kind.asked("patch", namespace));
        let parameters =
            PatchParams { field_manager: Some(RESTORER.to_owned()), ..PatchParams::default() };
        let mut tries = 0;
        loop {
            let there = match kind.read(self.api, name).await {
                Err(ApiFailure::NotFound) => return Ok(()),
                there => there?,
            };
            let metadata = &there["metadata"];
            let mut owners = metadata["ownerReferences"].as_array().cloned().unwrap_or_default();
            if owners.iter().any(|known| known["uid"] == owner["uid"]) {
                return Ok(());
            }
            owners.push(owner.clone());
            let version = &metadata["resourceVersion"];
            let patch =
                json!({"metadata": {"resourceVersion": version, "ownerReferences": owners}});
            let request = || {
                Request::new(url.clone()).patch(&name.in_url(), &parameters, &Patch::Merge(&patch))
            };
            tries += 1;
            match self.api.ask::<Value>(&asked, request).await {
                Err(ApiFailure::Conflict(_)) if tries <= CONFLICTS_MAX => {}
                written => {
                    return self.sender.give_back(name, kind, Some(written?), None).await;
                }
            }
        }
    }
}
