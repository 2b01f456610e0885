//! Records an object's dependents in the cluster while the object is deleted and recreated, so that
//! the next restore can finish an interrupted one. The records are Leases, which are not backed up.

use std::collections::{BTreeMap, BTreeSet};

use ::kube::api::{DeleteParams, ListParams, PostParams, Request};
use backup::restore::RestoreAction;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::recreate::Dependent;
use super::writer::{GeneratedObject, KubeObjectWriter};
use super::{ObjectResult, PlanExecutor};
use crate::api::kinds::ServedKinds;
use crate::api::{ApiFailure, RequestDescription};
use crate::objects::json_fields::elements;
use crate::objects::name::ObjectName;
use crate::restore::plan::{PlannedObject, served};
use crate::restore::rules::decide;

/// The label on these Leases, and the annotation that holds the record.
pub(crate) const RECORD_KEY: &str = "strongroom-anew";
/// Maximum number of objects per record. An object's annotations are limited to 256 KiB in total.
const OBJECTS_MAX: usize = 300;
const LEASE_API: &str = "/apis/coordination.k8s.io/v1";
/// The namespace for records of cluster-scoped objects.
const SYSTEM_NAMESPACE: &str = "kube-system";

/// The dependents of an object that is being recreated.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct DependentsRecord {
    /// The object's path, followed by its UID.
    owner: String,
    uid: String,
    /// Paths and UIDs of the objects that it generated. The new object generates them again.
    made: Vec<(String, String)>,
    /// Paths of its other dependents, with their owner references.
    owned: Vec<(String, Value)>,
}

/// A record together with the Lease that stores it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct DependentsLease {
    namespace: String,
    name: String,
    owner: ObjectName,
    note: DependentsRecord,
}

fn build_records(
    owner: &ObjectName,
    uid: &str,
    made: &[GeneratedObject],
    owned: &[Dependent],
) -> Vec<DependentsLease> {
    let made: Vec<(String, String)> =
        made.iter().map(|(_, name, uid)| (name.to_string(), uid.clone())).collect();
    let owned: Vec<(String, Value)> =
        owned.iter().map(|owned| (owned.name.to_string(), owned.owner.clone())).collect();
    let part = |made: &[(String, String)], owned: &[(String, Value)]| DependentsRecord {
        owner: owner.to_string(),
        uid: uid.to_owned(),
        made: made.to_vec(),
        owned: owned.to_vec(),
    };
    let of_made = made.chunks(OBJECTS_MAX).map(|made| part(made, &[]));
    let parts = of_made.chain(owned.chunks(OBJECTS_MAX).map(|owned| part(&[], owned)));
    let noted = |(number, note)| DependentsLease {
        namespace: owner.namespace.clone().unwrap_or_else(|| SYSTEM_NAMESPACE.to_owned()),
        name: format!("{RECORD_KEY}-{uid}-{number}"),
        owner: owner.clone(),
        note,
    };
    parts.enumerate().map(noted).collect()
}

impl DependentsLease {
    /// Parses and validates a Lease. Permission to write Leases must not let a user make a restore
    /// touch objects in other namespaces, or objects unrelated to the owner.
    fn read(lease: &Value) -> Option<Self> {
        let metadata = &lease["metadata"];
        let text = |field: &str| metadata[field].as_str().map(str::to_owned);
        let note: DependentsRecord =
            serde_json::from_str(metadata["annotations"][RECORD_KEY].as_str()?).ok()?;
        let owner = ObjectName::parse(note.owner.as_bytes())?;
        let noted = Self { namespace: text("namespace")?, name: text("name")?, owner, note };
        let Self { owner, note, .. } = &noted;
        let is_beside =
            |name: &ObjectName| owner.namespace.is_none() || name.namespace == owner.namespace;
        let makes = decide::generated_kind(&owner.kind);
        let is_made = |(path, _): &(String, String)| {
            let name = ObjectName::parse(path.as_bytes());
            name.is_some_and(|name| is_beside(&name) && makes.as_ref() == Some(&name.kind))
        };
        let is_owned = |(path, named): &(String, Value)| {
            let is_it = named["kind"] == owner.kind.kind && named["name"] == owner.name;
            is_it && ObjectName::parse(path.as_bytes()).is_some_and(|name| is_beside(&name))
        };
        let is_sound = noted.namespace == owner.namespace.as_deref().unwrap_or(SYSTEM_NAMESPACE)
            && note.made.iter().all(is_made)
            && note.owned.iter().all(is_owned);
        is_sound.then_some(noted)
    }

    fn lease(&self) -> Value {
        let note = serde_json::to_string(&self.note).unwrap_or_default();
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": self.name,
            "labels": {RECORD_KEY: "true"}, "annotations": {RECORD_KEY: note}}, "spec": {}})
    }

    /// Describes the writes that finish this recreation.
    fn describe_completion(&self) -> String {
        let made = self.note.made.iter().map(|(path, _)| format!(", may delete {path}"));
        let owned = self.note.owned.iter();
        let owned = owned.map(|(path, _)| format!(", may update the owner reference of {path}"));
        let writes: String = made.chain(owned).collect();
        format!("finishing an interrupted recreation deletes the Lease {}{writes}", self.name)
    }

    fn url(&self) -> String {
        format!("{LEASE_API}/namespaces/{}/leases", self.namespace)
    }

    fn owned(&self, kinds: &ServedKinds) -> Vec<Dependent> {
        let owned = |(path, owner): &(String, Value)| {
            let name = ObjectName::parse(path.as_bytes())?;
            Some(Dependent { kind: kinds.get(&name.kind)?.clone(), name, owner: owner.clone() })
        };
        self.note.owned.iter().filter_map(owned).collect()
    }
}

/// Returns whether no other controller has adopted the object.
fn is_orphaned(object: &Value, uid: &str) -> bool {
    let mut owners = object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    !owners.any(|owner| owner["controller"] == true && owner["uid"] != uid)
}

fn describe_request(verb: &'static str) -> RequestDescription {
    RequestDescription { verb, resource: "leases.coordination.k8s.io".to_owned() }
}

impl KubeObjectWriter<'_> {
    /// Records the dependents of an object that is about to be deleted. If that fails, for example
    /// for lack of permission, only a warning is logged.
    pub(crate) async fn record_dependents(
        &self,
        owner: &ObjectName,
        uid: &str,
        made: &[GeneratedObject],
        owned: &[Dependent],
    ) -> Vec<DependentsLease> {
        let notes = build_records(owner, uid, made, owned);
        for noted in &notes {
            // Remove a stale record from a restore that stopped before the deletion.
            self.delete_records(std::slice::from_ref(noted)).await;
            let (url, body) = (noted.url(), noted.lease().to_string().into_bytes());
            let create = || Request::new(url.clone()).create(&PostParams::default(), body.clone());
            if let Err(failure) = self.api.request(&describe_request("create"), create).await {
                tracing::warn!(code = %failure.code(), "cannot record the object's dependents before recreating it");
            }
        }
        notes
    }

    /// Deletes records.
    pub(crate) async fn delete_records(&self, notes: &[DependentsLease]) {
        for noted in notes {
            let url = noted.url();
            let delete = || Request::new(url.clone()).delete(&noted.name, &DeleteParams::default());
            match self.api.request_bytes(&describe_request("delete"), delete).await {
                Ok(_) | Err(ApiFailure::NotFound | ApiFailure::Forbidden { .. }) => {}
                Err(failure) => {
                    tracing::warn!(name = noted.name, %failure, "cannot delete the temporary record of dependents")
                }
            }
        }
    }

    /// Lists the records in the whole cluster or, without permission for that, in `namespaces`.
    async fn list_records(&self, namespaces: BTreeSet<&str>) -> Vec<DependentsLease> {
        let list = async |url: String| {
            let list = || Request::new(url.clone()).list(&ListParams::default().labels(RECORD_KEY));
            self.api.request(&describe_request("list"), list).await
        };
        let mut lists = vec![list(format!("{LEASE_API}/leases")).await];
        if matches!(lists[0], Err(ApiFailure::Forbidden { .. })) {
            for namespace in namespaces {
                lists.push(list(format!("{LEASE_API}/namespaces/{namespace}/leases")).await);
            }
        }
        let leases = lists.iter().flatten().flat_map(|list| elements(&list["items"]));
        leases.filter_map(DependentsLease::read).collect()
    }
}

impl PlanExecutor<'_> {
    /// Resumes interrupted recreations of objects in this plan. The objects that the old owner
    /// generated are deleted before the new owner is created, provided that the server would accept
    /// it.
    pub(crate) async fn resume_recreations(&self) -> Vec<DependentsLease> {
        let namespaces = self.plan.objects.iter().filter_map(|it| it.name.namespace.as_deref());
        let mut all = self.sender.list_records(namespaces.collect()).await;
        all.retain(|noted| self.restored(&noted.owner).is_some());
        let kinds = self.kinds.read().await.clone();
        for noted in all.iter().filter(|_| !self.dry_run) {
            let Some(object) = self.restored(&noted.owner) else { continue };
            let is_gone = object.target.uid.as_ref() != Some(&noted.note.uid);
            if is_gone && self.exists_or_can_be_created(object, &kinds).await {
                let _ = self.delete_orphans(noted, &kinds).await;
            }
        }
        all
    }

    /// Attaches the old objects' dependents to the new objects. A record is kept if that fails.
    pub(crate) async fn finish_recreations(
        &self,
        all: Vec<DependentsLease>,
        done: &mut BTreeMap<usize, ObjectResult>,
    ) {
        let kinds = self.kinds.read().await.clone();
        for noted in all {
            if self.dry_run {
                let index = self.plan.index_of(&noted.owner);
                if let Some(done) = index.and_then(|index| done.get_mut(&index)) {
                    done.prediction.steps.push("its interrupted recreation is finished".to_owned());
                    done.lacks.push(noted.describe_completion());
                }
                continue;
            }
            let Ok(Some(uid)) = self.uid(&noted.owner).await else { continue };
            // An unchanged UID means that the restore was interrupted before the deletion.
            if uid != noted.note.uid {
                let mut left = self.delete_orphans(&noted, &kinds).await;
                left = self.reattach_dependents(&noted.owner, &noted.owned(&kinds)).await.or(left);
                let index = self.plan.index_of(&noted.owner);
                if let Some(left) = left {
                    if let Some(done) = index.and_then(|index| done.get_mut(&index)) {
                        done.lacks.push(left);
                    }
                    continue;
                }
            }
            self.sender.delete_records(&[noted]).await;
        }
    }

    /// Returns the planned object if it will match the backup after the restore.
    fn restored(&self, name: &ObjectName) -> Option<&PlannedObject> {
        let index = self.plan.index_of(name)?;
        let object = &self.plan.objects[index];
        (object.action.writes() || object.action == RestoreAction::Unchanged).then_some(object)
    }

    /// Returns whether the object exists or a dry run shows that it can be created.
    async fn exists_or_can_be_created(&self, object: &PlannedObject, kinds: &ServedKinds) -> bool {
        if object.target.uid.is_some() {
            return true;
        }
        let Some(kind) = served(kinds, object) else { return false };
        let mut value = backup::json::parse(&object.bytes).unwrap_or_default();
        let _ = self.resolve_owners(&object.name, &mut value).await;
        self.sender.check_recreate(object, &kind, &value).await.is_ok()
    }

    /// Deletes the objects that a deleted owner generated, unless another controller has adopted
    /// them. Returns a message if any remain.
    async fn delete_orphans(&self, noted: &DependentsLease, kinds: &ServedKinds) -> Option<String> {
        let mut made = Vec::new();
        for (path, uid) in &noted.note.made {
            let Some(name) = ObjectName::parse(path.as_bytes()) else { continue };
            let Some(kind) = kinds.get(&name.kind) else { continue };
            let live = kind.read(self.api, &name).await;
            if live.is_ok_and(|live| is_orphaned(&live, &noted.note.uid)) {
                made.push((kind.clone(), name, uid.clone()));
            }
        }
        self.sender.delete_generated(made).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::kinds::ServedKind;
    use crate::objects::name::KindName;

    fn name(path: &str) -> ObjectName {
        ObjectName::parse(path.as_bytes()).unwrap()
    }

    fn kind(group: &str, kind: &str) -> ServedKind {
        ServedKind {
            name: KindName::new(group, kind),
            version: "v1".to_owned(),
            plural: String::new(),
            namespaced: true,
            has_status: true,
            is_mixed: false,
            verbs: Vec::new(),
        }
    }

    #[test]
    fn kubernetes_notes_of_dependents_round_trip_and_are_validated() {
        let web = name("apps/Deployment/shop/web");
        let made: Vec<GeneratedObject> = (0..OBJECTS_MAX + 1)
            .map(|n| {
                (
                    kind("apps", "ReplicaSet"),
                    name(&format!("apps/ReplicaSet/shop/web-{n}")),
                    format!("u-{n}"),
                )
            })
            .collect();
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "u"});
        let owned =
            Dependent { kind: kind("", "Secret"), name: name("core/Secret/shop/key"), owner };
        let all = build_records(&web, "u", &made, &[owned]);
        assert_eq!(all.iter().map(|n| n.note.made.len()).collect::<Vec<_>>(), [OBJECTS_MAX, 1, 0]);
        assert_eq!(all[2].note.owned.len(), 1);
        for noted in &all {
            let mut lease = noted.lease();
            assert_eq!(DependentsLease::read(&lease), None, "it does not say where it is");
            lease["metadata"]["namespace"] = json!("shop");
            assert_eq!(DependentsLease::read(&lease).as_ref(), Some(noted));
            lease["metadata"]["namespace"] = json!("other");
            assert_eq!(DependentsLease::read(&lease), None);
        }
        // A forged Lease must not cause other objects to be deleted or reassigned.
        for (made, owned) in [
            (json!([["core/Pod/shop/p", "u"]]), json!([])),
            (json!([["apps/ReplicaSet/other/r", "u"]]), json!([])),
            (json!([]), json!([["core/Secret/other/s", {"kind": "Deployment", "name": "web"}]])),
            (json!([]), json!([["core/Secret/shop/s", {"kind": "Deployment", "name": "other"}]])),
        ] {
            let note = json!({"owner": "apps/Deployment/shop/web", "uid": "u", "made": made, "owned": owned});
            let lease = json!({"metadata": {"name": "n", "namespace": "shop", "annotations": {RECORD_KEY: note.to_string()}}});
            assert_eq!(DependentsLease::read(&lease), None, "{note}");
        }
    }

    #[test]
    fn kubernetes_what_another_controller_adopted_is_not_orphaned() {
        let by = |uid: &str, controller: bool| json!({"metadata": {"ownerReferences": [{"uid": uid, "controller": controller}]}});
        for (object, expected) in [
            (json!({"metadata": {}}), true),
            (by("old", true), true),
            (by("new", true), false),
            (by("new", false), true),
        ] {
            assert_eq!(is_orphaned(&object, "old"), expected, "{object}");
        }
    }
}
