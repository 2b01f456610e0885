//! Lists the live objects with their owners and references, to predict what else a deletion would delete.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use futures::{StreamExt, stream};
use serde_json::Value;

use super::deletion_rules::is_container;
use crate::KubeSelectionPolicy;
use crate::api::kinds::{ServedKind, name_of};
use crate::api::list::{ListEvent, ListSelector, Lister};
use crate::api::secret::is_agent_secret;
use crate::api::{ApiFailure, KubeApi};
use crate::config::select::is_mirror_kind;
use crate::objects::json_fields::{elements, text};
use crate::objects::name::{KindName, ObjectName};
use crate::objects::operator_rules::BUILT_IN;
use crate::objects::references::{self, Reference};
use crate::objects::{generated, rollout, stateful_set, terminating};
use crate::restore::plan::PlannedDeletion;
use crate::restore::rules::decide;

const MAX_CONCURRENT_KINDS: usize = 8;
/// Maximum number of namespaces to list one by one. For more, the whole cluster is listed.
const SINGLE_NAMESPACES_MAX: usize = 4;
/// The annotation that ties a token Secret to its ServiceAccount, with which it is deleted.
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
/// API groups whose operators are known not to manage PVCs, with their subgroups.
const GROUPS_WITHOUT_VOLUMES: [&str; 13] = [
    "autoscaling.k8s.io",
    "bitnami.com",
    "cert-manager.io",
    "cilium.io",
    "external-secrets.io",
    "gateway.networking.k8s.io",
    "istio.io",
    "keda.sh",
    "kyverno.io",
    "monitoring.coreos.com",
    "neuvector.com",
    "projectcalico.org",
    "traefik.io",
];

/// The facts about one live object that decide whether it may be deleted.
#[derive(Debug, Clone)]
pub(crate) struct OwnershipNode {
    uid: String,
    /// The UIDs of the objects with which it is deleted.
    owners: Vec<String>,
    /// The kind and UID in its controller reference.
    controller: Option<(KindName, String)>,
    /// Why it must never be deleted.
    obstacle: Option<String>,
    /// The creation time in RFC 3339 format, which sorts chronologically.
    created: String,
    is_terminating: bool,
    /// Whether backups omit it, because the cluster generates it or it is runtime state.
    is_generated: bool,
    references: Vec<Reference>,
    labels: Value,
    /// The labels of a workload's pods, or the selector of a Service.
    pod_labels: Value,
    /// For a StatefulSet whose PVCs are deleted with it, see [`stateful_set::claim_prefixes`].
    claim_prefixes: Vec<String>,
    /// The kind that a CRD defines, if its content was read.
    defined: Option<KindName>,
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
        let deletes_claims = stateful_set::retention(object, "whenDeleted") == Some("Delete");
        let pod_labels = match name.kind.is("", "Service") {
            true => &object["spec"]["selector"],
            false => &object["spec"]["template"]["metadata"]["labels"],
        };
        let is_agent_secret = is_agent_secret(&name.kind, object);
        // The contents of a container are checked separately.
        let own = match is_container(&name.kind) {
            true => decide::finalizer_obstacle(object),
            false => decide::deletion_obstacle(&name.kind, object),
        };
        Self {
            uid: text(&metadata["uid"]).to_owned(),
            owners: owners.filter_map(Value::as_str).map(str::to_owned).collect(),
            controller,
            obstacle: (is_agent_secret.then(|| "it holds the agent's keys".to_owned()))
                .or_else(|| BUILT_IN.reason_to_keep(&name.kind, &[], object, false))
                .or(own)
                .or_else(|| decide::keep_annotation(name, object)),
            created: text(&metadata["creationTimestamp"]).to_owned(),
            is_terminating: terminating::deletion_timestamp(object).is_some(),
            is_generated: rollout::is_stateful_set_revision(&name.kind, object)
                || !is_agent_secret && !KubeSelectionPolicy::default().selects(name, object),
            references: references::of(name, object),
            labels: metadata["labels"].clone(),
            pod_labels: pod_labels.clone(),
            claim_prefixes: stateful_set::claim_prefixes(object)
                .filter(|_| deletes_claims)
                .collect(),
            defined: terminating::crd_kind(name, object),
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
    /// The PVCs, by namespace.
    claims: HashMap<Option<String>, BTreeSet<ObjectName>>,
    pub(crate) listed: HashSet<KindName>,
    pub(crate) unlisted: BTreeMap<KindName, ApiFailure>,
    /// The API groups that are not responding.
    pub(crate) unavailable: Vec<KindName>,
    /// Whether to list whole objects, to find out which others they use.
    pub(crate) reads_references: bool,
}

/// Returns whether it matters if objects of this kind are deleted with their owner.
pub(crate) fn may_be_dependent(kind: &ServedKind) -> bool {
    let is_event = kind.name.is("", "Event") || kind.name.is("events.k8s.io", "Event");
    !kind.is_view() && !is_event && !is_mirror_kind(&kind.name)
}

impl OwnershipGraph {
    /// Adds the objects of `kinds` in `namespaces`, or in all namespaces if that is empty. Returns
    /// the results of `inspect`, which may get only the metadata unless [`generated::needs_content`].
    pub(crate) async fn add_kinds<T>(
        &mut self,
        api: &KubeApi,
        kinds: Vec<ServedKind>,
        namespaces: &BTreeSet<String>,
        inspect: impl Fn(&ObjectName, &Value) -> Option<T>,
    ) -> Vec<T> {
        let (inspect, mut results) = (&inspect, Vec::new());
        let reads_references = self.reads_references;
        let mut lists = stream::iter(kinds)
            .map(|kind| async move {
                let is_whole = generated::needs_content(&kind.name)
                    || reads_references && references::may_refer(&kind.name);
                let objects = list_kind(api, (&kind, is_whole), namespaces, inspect).await;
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
        if decide::is_claim(&name) {
            self.claims.entry(name.namespace.clone()).or_default().insert(name.clone());
        }
        self.names.insert(node.uid.clone(), name.clone());
        self.nodes.insert(name, node);
    }

    /// Adds the facts that the lists lack about an object that is to be deleted.
    pub(crate) fn add_deleted(&mut self, PlannedDeletion { name, live, .. }: &PlannedDeletion) {
        let mut object = live.value();
        object["metadata"]["uid"] = live.uid.as_str().into();
        match self.nodes.get_mut(name) {
            Some(node) => node.defined = terminating::crd_kind(name, &object),
            None => self.insert(name.clone(), OwnershipNode::of(name, &object)),
        }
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

    /// Returns whether backups omit an object, because the cluster generates it.
    pub(crate) fn is_generated(&self, name: &ObjectName) -> bool {
        self.nodes.get(name).is_some_and(|node| node.is_generated)
            || self.is_generated_endpoints(name)
    }

    pub(crate) fn is_terminating(&self, name: &ObjectName) -> bool {
        self.nodes.get(name).is_some_and(|node| node.is_terminating)
    }

    /// Returns a terminating PVC that the object's pods may be holding.
    pub(super) fn held_claim(&self, name: &ObjectName) -> Option<ObjectName> {
        let mut claims = self.claims_in(&name.namespace).filter(|_| decide::may_run_pods(name));
        claims.find(|claim| self.is_terminating(claim)).cloned()
    }

    fn claims_in(&self, namespace: &Option<String>) -> impl Iterator<Item = &ObjectName> {
        self.claims.get(namespace).into_iter().flatten()
    }

    /// Returns whether an object is no reason to keep its namespace or its owner.
    pub(crate) fn is_expendable(&self, name: &ObjectName) -> bool {
        self.is_generated(name) || self.is_terminating(name) || decide::is_in_every_namespace(name)
    }

    /// Returns whether an object is not deleted with any other, except its namespace.
    pub(crate) fn is_standalone(&self, name: &ObjectName) -> bool {
        self.nodes.get(name).is_some_and(|node| node.owners.is_empty())
            && !self.is_generated_endpoints(name)
    }

    pub(crate) fn is_older(&self, name: &ObjectName, other: &ObjectName) -> bool {
        let created = |name| self.nodes.get(name).map(|node| &node.created);
        created(name) < created(other)
    }

    /// Returns each object that uses others. A generated one only repeats the references of its
    /// owner, or of an earlier version of that.
    pub(crate) fn references(&self) -> impl Iterator<Item = (&ObjectName, &[Reference])> {
        let users = self.nodes.iter().filter(|(_, it)| !it.is_generated && !it.is_terminating);
        users.map(|(name, node)| (name, &node.references[..]))
    }

    /// Returns whether an object is the Service of a workload, or is labeled with the name of a
    /// custom resource, as operators that set no owner reference do.
    pub(crate) fn belongs_to(&self, name: &ObjectName, other: &ObjectName) -> bool {
        let Some((node, of_other)) = self.nodes.get(name).zip(self.nodes.get(other)) else {
            return false;
        };
        let mut labels = node.labels.as_object().into_iter().flatten();
        let selector = node.pod_labels.as_object().filter(|it| !it.is_empty());
        let selector = selector.filter(|_| name.kind.is("", "Service") && name.kind != other.kind);
        other.kind.is_extension()
            && labels.any(|(key, value)| key.contains("cluster") && *value == other.name)
            || selector
                .is_some_and(|it| it.iter().all(|(key, value)| of_other.pod_labels[key] == *value))
    }

    pub(crate) fn owners(&self, name: &ObjectName) -> impl Iterator<Item = &ObjectName> {
        let uids = self.nodes.get(name).into_iter().flat_map(|node| &node.owners);
        uids.filter_map(|uid| self.names.get(uid))
    }

    /// Returns the objects that can be deleted with this one.
    pub(crate) fn direct_dependents(&self, name: &ObjectName) -> impl Iterator<Item = &ObjectName> {
        let claims = self.claims.get(&name.namespace);
        self.nodes.get(name).into_iter().flat_map(move |node| {
            // A Service's Endpoints are deleted with it, even if a user wrote them.
            let endpoints = node.endpoints.iter().map(|(name, _)| name);
            let endpoints = endpoints.filter(|name| self.nodes.contains_key(name));
            // The controller may not have added its owner references yet.
            let claims = claims.filter(|_| !node.claim_prefixes.is_empty()).into_iter().flatten();
            let claims =
                claims.filter(|it| stateful_set::ordinal(&it.name, &node.claim_prefixes).is_some());
            self.dependents.get(&node.uid).into_iter().flatten().chain(endpoints).chain(claims)
        })
    }

    /// Returns the dependents of an object, and their dependents.
    pub(crate) fn all_dependents<'a>(&'a self, root: &'a ObjectName) -> BTreeSet<&'a ObjectName> {
        let (mut found, mut queue) = (BTreeSet::new(), vec![root]);
        while let Some(owner) = queue.pop() {
            queue.extend(
                self.direct_dependents(owner).filter(|it| *it != root && found.insert(*it)),
            );
        }
        found
    }

    /// Returns `roots` and the objects that are garbage-collected with them, because they lose their
    /// last owner. Each comes with the root that causes its deletion.
    pub(crate) fn collected_with<'a>(
        &'a self,
        mut roots: Vec<&'a ObjectName>,
    ) -> HashMap<&'a ObjectName, &'a ObjectName> {
        let mut deleted: HashMap<_, _> = roots.iter().map(|root| (*root, *root)).collect();
        while let Some(owner) = roots.pop() {
            for name in self.direct_dependents(owner) {
                let is_orphaned = self.owners(name).all(|owner| deleted.contains_key(owner));
                if is_orphaned && !deleted.contains_key(name) {
                    deleted.insert(name, deleted[owner]);
                    roots.push(name);
                }
            }
        }
        deleted
    }

    /// Returns the objects in a namespace, or those of a CRD.
    pub(crate) fn contents<'a>(
        &'a self,
        name: &'a ObjectName,
    ) -> impl Iterator<Item = &'a ObjectName> {
        let node = self.nodes.get(name).filter(|_| is_container(&name.kind));
        node.into_iter().flat_map(move |node| {
            self.nodes.keys().filter(move |other| match &node.defined {
                Some(kind) => other.kind == *kind,
                None => other.namespace.as_ref() == Some(&name.name),
            })
        })
    }

    /// Returns why an object must never be deleted.
    pub(crate) fn obstacle(&self, name: &ObjectName) -> Option<String> {
        self.nodes.get(name)?.obstacle.clone()
    }

    /// Returns why a custom resource must stay if its operator might delete a PVC that it does not
    /// own.
    pub(crate) fn operator_obstacle(&self, name: &ObjectName) -> Option<String> {
        let group = &name.kind.group;
        let is_known = |known: &&str| {
            group.strip_suffix(known).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        if !name.kind.is_extension() || GROUPS_WITHOUT_VOLUMES.iter().any(is_known) {
            return None;
        }
        let claim = self.claims.get(&name.namespace)?.iter().find(|it| self.is_standalone(it))?;
        Some(format!("its operator might delete {claim}, which has no owner"))
    }

    /// Returns why an object must stay if it may be related to objects that cannot be listed.
    pub(crate) fn unlisted_obstacle(&self, name: &ObjectName) -> Option<String> {
        let defined = self.nodes.get(name)?.defined.as_ref();
        let may_depend = |kind: &&KindName| {
            // Operators chain their custom resources, and add finalizers to them.
            kind.is("", "PersistentVolumeClaim") || name.kind.is_extension() && kind.is_extension()
        };
        let is_inside =
            |kind: &&KindName| is_container(&name.kind) && defined.is_none_or(|it| it == *kind);
        let controller = self.controller_kind(name).filter(|it| self.unlisted.contains_key(it));
        let (relation, kind) = (controller.map(|kind| ("is managed by an object", kind)))
            .or_else(|| Some(("may own objects", self.unlisted.keys().find(may_depend)?)))
            .or_else(|| {
                let mut kinds = self.unlisted.keys().chain(&self.unavailable);
                Some(("may contain objects", kinds.find(is_inside)?))
            })?;
        Some(format!("it {relation} of kind {kind}, which cannot be listed"))
    }
}

/// Lists one kind, with as few requests as the user's permissions allow.
async fn list_kind<T>(
    api: &KubeApi,
    (kind, needs_content): (&ServedKind, bool),
    namespaces: &BTreeSet<String>,
    inspect: &impl Fn(&ObjectName, &Value) -> Option<T>,
) -> Result<Vec<(ObjectName, OwnershipNode, Option<T>)>, ApiFailure> {
    let is_whole = !kind.namespaced || namespaces.is_empty();
    let list = |namespace: Option<String>| async move {
        let lister = Lister::new(api, kind, ListSelector { namespace, ..ListSelector::default() });
        let lister = if needs_content { lister } else { lister.metadata() };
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
