//! Decides which of the objects that a restore created can be deleted without losing anything else.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use serde_json::Value;

use crate::KubeSelectionPolicy;
use crate::api::KubeApi;
use crate::api::kinds::ServedKinds;
use crate::api::secret::is_agent_secret;
use crate::objects::json_fields::{elements, text};
use crate::objects::name::{KindName, ObjectName};
use crate::objects::operator_rules::BUILT_IN;
use crate::objects::terminating;
use crate::restore::prune::ownership::{OwnershipGraph, OwnershipNode, may_be_dependent};
use crate::restore::rules::decide;

/// The objects to delete, as the server returned them.
pub(crate) type CreatedObjects = BTreeMap<ObjectName, Value>;

/// Returns whether deleting an object of this kind deletes the objects in it.
pub(crate) fn is_container(kind: &KindName) -> bool {
    kind.is("", "Namespace") || kind.is_crd()
}

/// Returns why an object must stay, regardless of other objects.
fn own_obstacle(name: &ObjectName, object: &Value) -> Option<String> {
    if is_agent_secret(&name.kind, object) {
        return Some("it holds the agent's keys".to_owned());
    }
    if let Some(reason) = BUILT_IN.reason_to_keep(&name.kind, &[], object, false) {
        return Some(reason);
    }
    // Only the finalizers of a container count here. Its contents are checked separately.
    let any_kind = KindName::new("", "");
    decide::deletion_obstacle(if is_container(&name.kind) { &any_kind } else { &name.kind }, object)
}

/// The facts about a live object that decide whether it may be deleted with others.
struct ListedObject {
    uid: String,
    owners: Vec<String>,
    /// The creation time in RFC 3339 format, which sorts chronologically.
    created: String,
    is_protected: bool,
    /// Whether the cluster generated it, or is already deleting it.
    is_expendable: bool,
}

impl ListedObject {
    fn of(name: &ObjectName, object: &Value) -> Self {
        let metadata = &object["metadata"];
        let owners = elements(&metadata["ownerReferences"]).iter();
        let is_terminating = terminating::deletion_timestamp(object).is_some();
        let is_default_account = name.kind.is("", "ServiceAccount") && name.name == "default";
        Self {
            uid: text(&metadata["uid"]).to_owned(),
            owners: owners.map(|owner| text(&owner["uid"]).to_owned()).collect(),
            created: text(&metadata["creationTimestamp"]).to_owned(),
            is_protected: !is_terminating && own_obstacle(name, object).is_some(),
            is_expendable: is_terminating
                || is_default_account
                || !KubeSelectionPolicy::default().selects(name, object),
        }
    }
}

/// The live objects that deletions could affect.
#[derive(Default)]
pub(crate) struct DeletionSurvey {
    graph: OwnershipGraph,
    objects: BTreeMap<ObjectName, ListedObject>,
    /// The kinds that could not be listed, including those of unavailable API groups.
    unlisted: Vec<KindName>,
}

impl DeletionSurvey {
    /// Lists the objects that the `created` ones could own or contain.
    pub(crate) async fn list(api: &KubeApi, kinds: &ServedKinds, created: &CreatedObjects) -> Self {
        let scope = |name: &ObjectName| match name.kind.is("", "Namespace") {
            true => Some(name.name.clone()),
            false => name.namespace.clone(),
        };
        let namespaces: Option<BTreeSet<String>> = created.keys().map(scope).collect();
        let has_cluster_scope = created.keys().any(|name| name.namespace.is_none());
        let wanted = kinds.listable().filter(|kind| !created.is_empty() && may_be_dependent(kind));
        let wanted = wanted.filter(|kind| kind.namespaced || has_cluster_scope).cloned().collect();
        let inspect = |name: &ObjectName, object: &Value| {
            Some((name.clone(), ListedObject::of(name, object)))
        };
        let mut graph = OwnershipGraph::default();
        let objects = graph.add_kinds(api, wanted, &namespaces.unwrap_or_default(), inspect).await;
        let is_contained = |kind: &&KindName| {
            kinds.get(kind).is_none_or(|it| it.namespaced) || kind.is_extension()
        };
        let unlisted = graph
            .unlisted
            .keys()
            .filter(is_contained)
            .chain(kinds.unavailable_groups())
            .cloned()
            .collect();
        let mut survey = Self { graph, objects: objects.into_iter().collect(), unlisted };
        created.iter().for_each(|(name, object)| survey.insert(name, object));
        survey
    }

    /// Adds an object that the lists lack.
    fn insert(&mut self, name: &ObjectName, object: &Value) {
        if !self.objects.contains_key(name) {
            self.graph.insert(name.clone(), OwnershipNode::of(name, object));
            self.objects.insert(name.clone(), ListedObject::of(name, object));
        }
    }

    /// Returns the `created` objects that must stay, with the reasons. `kept` are the other objects
    /// that must not be deleted with them, and `is_journaled` tells whether the restore wrote an object.
    pub(crate) fn obstacles(
        &self,
        created: &CreatedObjects,
        kept: &HashSet<ObjectName>,
        is_journaled: impl Fn(&ObjectName) -> bool,
    ) -> BTreeMap<ObjectName, String> {
        let own = created
            .iter()
            .filter_map(|(name, object)| Some((name.clone(), own_obstacle(name, object)?)));
        let mut obstacles: BTreeMap<ObjectName, String> = own.collect();
        // An object that stays also keeps its owners, its dependents and its containers.
        loop {
            let stays = |name: &ObjectName| kept.contains(name) || obstacles.contains_key(name);
            let kept_owners: HashMap<&str, &ObjectName> =
                obstacles.keys().map(|name| (&self.objects[name].uid[..], name)).collect();
            let deleted = self.deleted_uids(created.keys().filter(|name| !stays(name)));
            let obstacle = |(name, object): (&ObjectName, &Value)| {
                let listed = &self.objects[name];
                // An older dependent existed before the restore, and was adopted.
                let is_older = |other: &ObjectName| {
                    !is_journaled(other)
                        && self.objects.get(other).is_some_and(|it| it.created < listed.created)
                };
                let owner = listed.owners.iter().find_map(|uid| kept_owners.get(&uid[..]));
                let reason = owner
                    .map(|owner| format!("its owner {owner} is not deleted"))
                    .or_else(|| {
                        self.graph.cascade_obstacle(&listed.uid, |it| stays(it) || is_older(it))
                    })
                    .or_else(|| self.contents_obstacle(name, object, &deleted, stays));
                Some((name.clone(), reason?))
            };
            let more: Vec<_> =
                created.iter().filter(|(name, _)| !stays(name)).filter_map(obstacle).collect();
            if more.is_empty() {
                return obstacles;
            }
            obstacles.extend(more);
        }
    }

    /// Returns the UIDs of these objects, and of those that are garbage-collected with them.
    fn deleted_uids<'a>(&'a self, names: impl Iterator<Item = &'a ObjectName>) -> HashSet<&'a str> {
        let mut uids: HashSet<&str> = names.map(|name| &self.objects[name].uid[..]).collect();
        loop {
            let is_orphaned = |it: &&ListedObject| {
                !uids.contains(&it.uid[..])
                    && !it.owners.is_empty()
                    && it.owners.iter().all(|owner| uids.contains(&owner[..]))
            };
            let more: Vec<&str> =
                self.objects.values().filter(is_orphaned).map(|it| &it.uid[..]).collect();
            if more.is_empty() {
                return uids;
            }
            uids.extend(more);
        }
    }

    /// Returns why a namespace or CRD must stay: it has an object that is not deleted anyway.
    fn contents_obstacle(
        &self,
        name: &ObjectName,
        object: &Value,
        deleted: &HashSet<&str>,
        stays: impl Fn(&ObjectName) -> bool,
    ) -> Option<String> {
        is_container(&name.kind).then_some(())?;
        let defined = terminating::crd_kind(name, object);
        let is_unknown = |kind: &&KindName| defined.as_ref().is_none_or(|defined| defined == *kind);
        if let Some(kind) = self.unlisted.iter().find(is_unknown) {
            return Some(format!("it may contain objects of kind {kind}, which cannot be listed"));
        }
        let is_inside = |other: &ObjectName| match &defined {
            Some(kind) => other.kind == *kind,
            None => other.namespace.as_ref() == Some(&name.name),
        };
        let (other, _) =
            self.objects.iter().filter(|(other, _)| is_inside(other)).find(|(other, it)| {
                let is_generated = it.is_expendable || self.graph.is_generated_endpoints(other);
                stays(other) || it.is_protected || !is_generated && !deleted.contains(&it.uid[..])
            })?;
        Some(format!("it contains {other}, which is not deleted"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// An object's path, creation time and owner. The path is also its UID.
    type Row = (&'static str, &'static str, &'static str);

    /// Returns the paths of the `created` objects that must stay.
    fn kept(created: &[Row], others: &[Row]) -> Vec<String> {
        let object = |(path, time, owner): &Row| {
            let owners = Vec::from_iter((!owner.is_empty()).then(|| json!({"uid": owner})));
            let finalizers =
                Vec::from_iter(path.ends_with("/finalized").then_some("example.com/cleanup"));
            let metadata = json!({"uid": path, "creationTimestamp": time, "ownerReferences": owners, "finalizers": finalizers});
            let spec = json!({"group": "example.com", "names": {"kind": "Db"}});
            (
                ObjectName::parse(path.as_bytes()).unwrap(),
                json!({"metadata": metadata, "spec": spec}),
            )
        };
        let mut survey = DeletionSurvey::default();
        created
            .iter()
            .chain(others)
            .map(object)
            .for_each(|(name, object)| survey.insert(&name, &object));
        let created: CreatedObjects = created.iter().map(object).collect();
        let obstacles =
            survey.obstacles(&created, &HashSet::new(), |name| created.contains_key(name));
        obstacles.keys().map(ObjectName::to_string).collect()
    }

    #[test]
    fn undo_keeps_protected_objects_with_owners_and_containers() {
        const NAMESPACE: &str = "core/Namespace/a";
        const CRD: &str = "apiextensions.k8s.io/CustomResourceDefinition/dbs.example.com";
        const DB: &str = "example.com/Db/a/db";
        let created = [(NAMESPACE, "2", ""), (CRD, "2", ""), (DB, "2", "")];
        let generated =
            [("core/ServiceAccount/a/default", "2", ""), ("core/Secret/a/password", "3", DB)];
        assert!(kept(&created, &generated).is_empty());
        assert!(kept(&created, &[("core/ConfigMap/b/elsewhere", "3", "")]).is_empty());
        assert_eq!(kept(&created, &[("core/ConfigMap/a/added", "3", "")]), [NAMESPACE]);
        assert_eq!(kept(&created, &[("example.com/Db/b/added", "3", "")]), [CRD]);
        for dependent in [
            ("core/PersistentVolumeClaim/a/data", "3", DB),
            ("core/Secret/a/finalized", "3", DB),
            ("core/Secret/a/adopted", "1", DB),
        ] {
            assert_eq!(kept(&created, &[dependent]), [NAMESPACE, CRD, DB], "{dependent:?}");
        }
        let (owner, secret) = ("example.com/Db/a/finalized", "core/Secret/a/password");
        assert_eq!(kept(&[(owner, "2", ""), (secret, "2", owner)], &[]), [secret, owner]);
    }
}
