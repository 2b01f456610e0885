//! Lists the live objects with their owners, to predict what else a deletion would delete.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use futures::{StreamExt, stream};
use serde_json::Value;

use crate::api::kinds::{ServedKind, name_of};
use crate::api::list::{ListEvent, ListSelector, Lister};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::generated;
use crate::objects::json_fields::{elements, text};
use crate::objects::name::{KindName, ObjectName};
use crate::restore::rules::decide;

const MAX_CONCURRENT_KINDS: usize = 8;
/// Maximum number of namespaces to list one by one. For more, the whole cluster is listed.
const SINGLE_NAMESPACES_MAX: usize = 4;
/// The annotation that ties a token Secret to its ServiceAccount, with which it is deleted.
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

/// The ownership of one live object.
#[derive(Debug, Clone)]
pub(crate) struct OwnershipNode {
    uid: String,
    /// The UIDs of the objects with which it is deleted.
    owners: Vec<String>,
    /// The kind and UID in its controller reference.
    controller: Option<(KindName, String)>,
    /// See [`decide::deletion_obstacle`].
    obstacle: Option<String>,
    /// For a Service, see [`generated::endpoints_of`].
    endpoints: Option<(ObjectName, bool)>,
}

impl OwnershipNode {
    pub(crate) fn of(name: &ObjectName, object: &Value) -> Self {
        let metadata = &object["metadata"];
        let references = elements(&metadata["ownerReferences"]);
        let controller = references.iter().find(|it| it["controller"] == true).map(|it| {
            let group = text(&it["apiVersion"]).rsplit_once('/').map_or("", |(group, _)| group);
            (KindName::new(group, text(&it["kind"])), text(&it["uid"]).to_owned())
        });
        let owners = references.iter().map(|it| &it["uid"]);
        let owners = owners.chain([&metadata["annotations"][ACCOUNT_UID]]);
        Self {
            uid: text(&metadata["uid"]).to_owned(),
            owners: owners.filter_map(Value::as_str).map(str::to_owned).collect(),
            controller,
            obstacle: decide::deletion_obstacle(&name.kind, object),
            endpoints: generated::endpoints_of(name, object),
        }
    }
}

/// The live objects of some kinds, and their owners.
#[derive(Debug, Default)]
pub(crate) struct OwnershipGraph {
    nodes: HashMap<ObjectName, OwnershipNode>,
    /// Object names by UID.
    names: HashMap<String, ObjectName>,
    /// Direct dependents by their owner's UID.
    dependents: HashMap<String, Vec<ObjectName>>,
    pub(crate) listed: HashSet<KindName>,
    pub(crate) unlisted: BTreeMap<KindName, ApiFailure>,
}

/// Returns whether it matters if objects of this kind are deleted with their owner.
pub(crate) fn may_be_dependent(kind: &ServedKind) -> bool {
    !kind.is_view() && !kind.name.is("", "Event") && !kind.name.is("events.k8s.io", "Event")
}

impl OwnershipGraph {
    /// Adds the objects of `kinds` in `namespaces`, or in all namespaces if that is empty. Returns
    /// the results of `inspect`, which gets only the metadata unless [`generated::needs_content`].
    pub(crate) async fn add_kinds<T>(
        &mut self,
        api: &KubeApi,
        kinds: Vec<ServedKind>,
        namespaces: &BTreeSet<String>,
        inspect: impl Fn(&ObjectName, &Value) -> Option<T>,
    ) -> Vec<T> {
        let (inspect, mut results) = (&inspect, Vec::new());
        let mut lists = stream::iter(kinds)
            .map(|kind| async move {
                let objects = list_kind(api, &kind, namespaces, inspect).await;
                (kind.name, objects)
            })
            .buffer_unordered(MAX_CONCURRENT_KINDS);
        while let Some((kind, objects)) = lists.next().await {
            match objects {
                Ok(objects) => {
                    self.listed.insert(kind);
                    for (name, node, result) in objects {
                        self.insert(name, node);
                        results.extend(result);
                    }
                }
                Err(failure) => {
                    self.unlisted.insert(kind, failure);
                }
            }
        }
        results
    }

    pub(crate) fn insert(&mut self, name: ObjectName, node: OwnershipNode) {
        for owner in &node.owners {
            self.dependents.entry(owner.clone()).or_default().push(name.clone());
        }
        self.names.insert(node.uid.clone(), name.clone());
        self.nodes.insert(name, node);
    }

    pub(crate) fn object_names(&self) -> impl Iterator<Item = &ObjectName> {
        self.nodes.keys()
    }

    pub(crate) fn uid(&self, name: &ObjectName) -> Option<&str> {
        self.nodes.get(name).map(|node| node.uid.as_str())
    }

    /// Returns the kind that an object's controller reference names.
    pub(crate) fn controller_kind(&self, name: &ObjectName) -> Option<&KindName> {
        self.nodes.get(name)?.controller.as_ref().map(|(kind, _)| kind)
    }

    /// Returns an object's controller, if it exists and is of a kind that creates such objects.
    /// Anyone can write an owner reference.
    pub(crate) fn controller(&self, name: &ObjectName) -> Option<&ObjectName> {
        let (kind, uid) = self.nodes.get(name)?.controller.as_ref()?;
        let owner = self.names.get(uid)?;
        let creates = kind.is_extension()
            || decide::generated_kind(kind).as_ref() == Some(&name.kind)
            || kind.group == "apps" && name.kind.is("apps", "ControllerRevision")
            || kind.is("", "Node") && decide::is_pod(name);
        let is_visible = owner.namespace.is_none() || owner.namespace == name.namespace;
        (creates && is_visible && owner.kind == *kind).then_some(owner)
    }

    /// Returns whether these are the Endpoints that the cluster generates for a Service.
    pub(crate) fn is_generated_endpoints(&self, name: &ObjectName) -> bool {
        name.kind.is("", "Endpoints") && {
            let service = ObjectName { kind: KindName::new("", "Service"), ..name.clone() };
            let endpoints = self.nodes.get(&service).and_then(|node| node.endpoints.as_ref());
            !self.listed.contains(&service.kind) || endpoints.is_some_and(|(_, is_made)| *is_made)
        }
    }

    /// Returns why the object with this UID must not be deleted: the deletion would, or might,
    /// cascade to an object that is never deleted or for which `must_stay` is true.
    pub(crate) fn cascade_obstacle(
        &self,
        uid: &str,
        must_stay: impl Fn(&ObjectName) -> bool,
    ) -> Option<String> {
        let root = self.names.get(uid)?;
        // Operators chain their custom resources, and add finalizers to them.
        let is_custom = root.kind.is_extension();
        let may_depend = |kind: &&KindName| {
            kind.is("", "PersistentVolumeClaim") || is_custom && kind.is_extension()
        };
        if let Some(kind) = self.unlisted.keys().find(may_depend) {
            return Some(format!("it may own objects of kind {kind}, which cannot be listed"));
        }
        let (mut seen, mut queue) = (HashSet::from([root]), vec![root]);
        while let Some(owner) = queue.pop() {
            let node = &self.nodes[owner];
            // A Service's Endpoints are deleted with it, even if a user wrote them.
            let endpoints = node.endpoints.iter().map(|(name, _)| name);
            for name in self.dependents.get(&node.uid).into_iter().flatten().chain(endpoints) {
                let Some(dependent) = self.nodes.get(name) else { continue };
                if !seen.insert(name) {
                    continue;
                }
                if dependent.obstacle.is_some() || must_stay(name) {
                    return Some(format!("deleting it would also delete {name}"));
                }
                queue.push(name);
            }
        }
        None
    }
}

/// Lists one kind, with as few requests as the user's permissions allow.
async fn list_kind<T>(
    api: &KubeApi,
    kind: &ServedKind,
    namespaces: &BTreeSet<String>,
    inspect: &impl Fn(&ObjectName, &Value) -> Option<T>,
) -> Result<Vec<(ObjectName, OwnershipNode, Option<T>)>, ApiFailure> {
    let is_whole = !kind.namespaced || namespaces.is_empty();
    let list = |namespace: Option<String>| async move {
        let lister = Lister::new(api, kind, ListSelector { namespace, ..ListSelector::default() });
        let lister = if generated::needs_content(&kind.name) { lister } else { lister.metadata() };
        let mut found = Vec::new();
        let read = lister.all(|event| match event {
            ListEvent::Begin => found.clear(),
            ListEvent::Object(object) => {
                let Some(name) = name_of(kind, &object) else { return };
                if is_whole || name.namespace.as_ref().is_some_and(|it| namespaces.contains(it)) {
                    let (node, result) =
                        (OwnershipNode::of(&name, &object), inspect(&name, &object));
                    found.push((name, node, result));
                }
            }
        });
        let read = read.await;
        read.map(|_| found)
    };
    if is_whole || namespaces.len() > SINGLE_NAMESPACES_MAX {
        match list(None).await {
            Err(ApiFailure::Forbidden { .. }) if !is_whole => {}
            result => return result,
        }
    }
    let mut found = Vec::new();
    for namespace in namespaces {
        found.extend(list(Some(namespace.clone())).await?);
    }
    Ok(found)
}
