//! Guards the volumes that Flux or Argo CD could delete after a restore changes what they deploy.
//!
//! The prediction assumes that they return their objects to the state in the backup. Because that can
//! be wrong, [`retention`] also retains every other volume within their reach.

mod relations;
pub(crate) mod retention;

use std::collections::{BTreeMap, BTreeSet};

use backup::items::secret_objects::HELM_RECORD_PREFIX;
use backup::opened::OpenedBackup;
use backup::restore::RestoreAction;
use proto_types::LogTime;
use serde_json::Value;

use self::relations::{
    BACKED_UP_STATUS, PART_OF, RECONCILERS, awaited_by, dependencies, deployed_namespaces,
    health_inputs, inputs_of, is_behind, is_input, is_reconciler, is_remote, manages, named_in,
    neighbors_of, outputs_of, prunes, reaches_cluster, references_to, unmet_condition,
    webhook_backends,
};
use super::join_names;
use super::scaled_sets::{Scaling, WriteEffect, replicas};
use crate::api::KubeApi;
use crate::api::kinds::name_of;
use crate::api::list::{ListSelector, Lister};
use crate::objects::json_fields::text;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::stateful_set::{self, claim_prefixes, ordinal};
use crate::objects::terminating;
use crate::restore::plan::{KubePlan, PlannedObject};
use crate::restore::planner::selection::read_backed_up;
use crate::restore::rules::{decide, helm_record, order};
use crate::restore::{KubeOptions, KubeRestoreError};

/// The kinds whose deletion or change can delete a volume.
const HOLDERS: [(&str, &str); 3] =
    [("", "PersistentVolumeClaim"), ("", "Namespace"), ("apps", "StatefulSet")];
/// The API groups of Flux's sources, and of the generators of sources.
const SOURCE_GROUPS: [&str; 2] = ["source.toolkit.fluxcd.io", "source.extensions.fluxcd.io"];
/// The fields of a spec that do not affect the deployed objects.
const TIMING: [&str; 5] = ["interval", "retryInterval", "timeout", "suspend", "secretRef"];

/// Represents the namespaces that a user with limited permissions does not know of.
const ELSEWHERE: &str = "*";

type Objects = BTreeMap<ObjectName, Value>;

#[derive(Default)]
pub(super) struct Reconcilers {
    /// The reconcilers, and Flux's sources.
    resources: Objects,
    /// The resources that read each object, by its reference.
    readers: BTreeMap<String, BTreeSet<ObjectName>>,
    /// The reconcilers whose objects cannot be listed.
    unchecked: Vec<ObjectName>,
    /// Whether there may be reconcilers that cannot be listed.
    is_partial: bool,
    holders: Objects,
    backed_up: Objects,
    /// In an undo, the time of the restore.
    undone_since: Option<LogTime>,
}

/// Returns whether the cluster can have reconcilers, now or after the restore.
fn has_reconcilers(plan: &KubePlan) -> bool {
    RECONCILERS.iter().any(|it| plan.kinds.get(&KindName::new(it.0, it.1)).is_some())
        || plan.objects.iter().any(|it| is_reconciler(&it.name) && is_changed(it))
}

fn is_changed(object: &PlannedObject) -> bool {
    object.action.writes() || object.action == RestoreAction::Conflict
}

/// Returns whether the write changes content that a reconciler could deploy from.
fn changes_input(object: &PlannedObject) -> bool {
    let content = |mut object: Value| {
        if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
            spec.retain(|name, _| !TIMING.contains(&name.as_str()));
        }
        ["spec", "data"].map(|field| object.get(field).cloned())
    };
    is_input(&object.name)
        && is_changed(object)
        && helm_record::revision_of(&object.name).is_none()
        && object
            .target
            .live
            .as_ref()
            .is_none_or(|it| content(it.value()) != content(object.value()))
}

/// Lists objects in the whole cluster, or else in these namespaces. Also returns those that it cannot
/// read, and [`ELSEWHERE`].
async fn list<'n>(
    (plan, api): (&KubePlan, &KubeApi),
    kinds: Vec<KindName>,
    namespaces: &BTreeSet<&'n str>,
) -> (Objects, BTreeSet<&'n str>) {
    let (mut found, mut unread) = (Objects::new(), BTreeSet::new());
    for kind in kinds {
        let Some(served) = plan.kinds.get(&kind) else { continue };
        let list = |namespace: Option<String>| {
            Lister::new(api, served, ListSelector { namespace, ..ListSelector::default() })
                .collect()
        };
        let all = list(None).await;
        let is_limited = all.is_err() && served.namespaced;
        unread.extend(is_limited.then_some(ELSEWHERE));
        let mut all = all.unwrap_or_default();
        for namespace in namespaces.iter().filter(|_| is_limited) {
            match list(Some((*namespace).to_owned())).await {
                Ok(listed) => all.extend(listed),
                Err(_) => drop(unread.insert(*namespace)),
            }
        }
        found.extend(all.into_iter().filter_map(|it| Some((name_of(served, &it)?, it))));
    }
    (found, unread)
}

/// Returns whether a workload of Flux or Argo CD needs pods and has no ready one. The statuses of their
/// resources may then be out of date.
async fn is_stopped((plan, api): (&KubePlan, &KubeApi)) -> bool {
    let labels = format!("{} in ({})", PART_OF.0, PART_OF.1.join(","));
    let is_down = |it: &Value| {
        it["spec"]["replicas"] != 0 && it["status"]["readyReplicas"].as_u64().unwrap_or(0) == 0
    };
    for kind in ["Deployment", "StatefulSet"] {
        let Some(served) = plan.kinds.get(&KindName::new("apps", kind)) else { continue };
        let listed = Lister::new(api, served, ListSelector::with_labels(&labels)).collect().await;
        if listed.unwrap_or_default().iter().any(is_down) {
            return true;
        }
    }
    false
}

/// Removes the objects that a reconciler deploys from. It could respond to their deletion by pruning.
pub(super) async fn remove_inputs(plan: &KubePlan, names: &mut BTreeSet<ObjectName>) {
    let inputs = Vec::from_iter(names.iter().filter(|it| is_input(it)));
    let found = Reconcilers::read((plan, &plan.api), &inputs).await;
    names.retain(|it| found.affected_by(&[it]).is_empty());
}

/// Warns of the restored Secrets that Flux renders again, because their release is rolled back too.
pub(super) fn rendered_secrets_warning(plan: &KubePlan) -> Option<String> {
    let written = || plan.objects.iter().filter(|it| it.action.writes());
    let is_record =
        |name: &ObjectName| name.is_secret() && name.name.starts_with(HELM_RECORD_PREFIX);
    let releases = written()
        .filter(|it| is_record(&it.name) || it.name.kind.is(RECONCILERS[0].0, RECONCILERS[0].1));
    let namespaces = BTreeSet::from_iter(
        releases.filter(|it| it.target.live.is_some()).map(|it| &it.name.namespace),
    );
    let secrets = written().filter(|it| {
        let of_release = |secret: Value| {
            let owner = secret["metadata"]["labels"]["helm.toolkit.fluxcd.io/namespace"].as_str();
            owner.is_some_and(|owner| {
                namespaces.contains(&it.name.namespace)
                    || namespaces.contains(&Some(owner.to_owned()))
            })
        };
        it.name.is_secret() && of_release(it.value())
    });
    let secrets = Vec::from_iter(secrets.map(|it| &it.name));
    (!secrets.is_empty()).then(|| {
        format!(
            "Flux upgrades the restored release, and a chart that generates passwords then replaces them in {}. \
             Once the HelmRelease is ready, restore only those Secrets again, from the same backup",
            join_names(secrets)
        )
    })
}

impl Reconcilers {
    /// Reads the reconcilers and sources that could depend on these objects.
    async fn read((plan, api): (&KubePlan, &KubeApi), inputs: &[&ObjectName]) -> Self {
        let mut found = Self::default();
        if inputs.is_empty() || !has_reconcilers(plan) {
            return found;
        }
        let namespaces =
            BTreeSet::from_iter(inputs.iter().filter_map(|it| it.namespace.as_deref()));
        let sources = plan.kinds.listable().filter(|it| SOURCE_GROUPS.contains(&&*it.name.group));
        let kinds = sources
            .map(|it| it.name.clone())
            .chain(RECONCILERS.map(|it| KindName::new(it.0, it.1)));
        let kinds = Vec::from_iter(kinds);
        let (resources, unread) = list((plan, api), kinds, &namespaces).await;
        (found.resources, found.is_partial) = (resources, !unread.is_empty());
        // The reconciler prunes according to its restored settings.
        let planned =
            inputs.iter().filter(|it| is_reconciler(it)).filter_map(|it| plan.index_of(it));
        for object in planned.map(|at| &plan.objects[at]).filter(|it| is_changed(it)) {
            let resource = found.resources.entry(object.name.clone()).or_default();
            let status = object.backup.status.as_ref().and_then(|it| backup::json::parse(it).ok());
            resource[BACKED_UP_STATUS] = status.unwrap_or_default();
            resource["spec"] = object.value()["spec"].take();
        }
        found.add_readers(inputs_of);
        found
    }

    fn add_readers(&mut self, references: impl Fn(&ObjectName, &Value) -> Vec<String>) {
        for (name, resource) in &self.resources {
            for reference in references(name, resource) {
                self.readers.entry(reference).or_default().insert(name.clone());
            }
        }
    }

    /// Also counts the objects that can unblock a resource, such as its credentials and permissions.
    fn add_prerequisites(&mut self) {
        self.add_readers(|name, it| named_in(&it["spec"], name.namespace.as_deref()));
        let waiting = self.resources.iter().filter(|it| self.may_deploy(*it));
        let awaited = waiting
            .map(|it| (it.0.clone(), [awaited_by(it.0, it.1), self.blocking_inputs(it)].concat()));
        let awaited = BTreeMap::from_iter(awaited);
        self.add_readers(|name, _| awaited.get(name).cloned().unwrap_or_default());
        // A reconciler can deploy the values or the source of another.
        for (name, resource) in &self.resources {
            let readers = outputs_of(resource).filter_map(|it| self.readers.get(&it));
            let readers = Vec::from_iter(readers.flatten().cloned());
            if let Some(own) = references_to(name).next() {
                self.readers.entry(own).or_default().extend(readers);
            }
        }
    }

    /// Counts the backends of admission webhooks as prerequisites of the resources that cannot apply a revision.
    async fn add_webhooks(&mut self, reader: (&KubePlan, &KubeApi)) {
        let failing = self
            .resources
            .iter()
            .filter(|it| is_behind(it.0, it.1) && reaches_cluster(it.1) && self.may_deploy(*it));
        let failing = BTreeSet::from_iter(failing.map(|it| it.0.clone()));
        if failing.is_empty() {
            return;
        }
        let kinds = ["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"];
        let kinds = kinds.map(|it| KindName::new("admissionregistration.k8s.io", it)).to_vec();
        for backend in
            list(reader, kinds, &BTreeSet::new()).await.0.values().flat_map(webhook_backends)
        {
            self.readers.entry(backend).or_default().extend(failing.iter().cloned());
        }
    }

    /// Returns whether a resource may deploy something new once it is unblocked. A Kustomization does not if
    /// it has applied its spec to its source's revision, and substitutes no variables from other objects.
    fn may_deploy(&self, (name, resource): (&ObjectName, &Value)) -> bool {
        let (spec, status) = (&resource["spec"], &resource["status"]);
        let source = &spec["sourceRef"];
        let namespace = source["namespace"].as_str().or(name.namespace.as_deref());
        let kind = KindName::new(SOURCE_GROUPS[0], text(&source["kind"]));
        let source = ObjectName {
            kind,
            namespace: namespace.map(str::to_owned),
            name: text(&source["name"]).to_owned(),
        };
        let revision = self
            .resources
            .get(&source)
            .and_then(|it| it["status"]["artifact"]["revision"].as_str());
        let is_current = revision.is_some_and(|it| status["lastAppliedRevision"] == it)
            && status["observedGeneration"] == resource["metadata"]["generation"]
            && spec["postBuild"]["substituteFrom"].is_null();
        spec["suspend"] != true && !is_current
    }

    /// Returns the references to the objects that can make a resource's dependencies ready. The health of
    /// a dependency can include that of the reconcilers that it deploys.
    fn blocking_inputs(&self, (name, resource): (&ObjectName, &Value)) -> Vec<String> {
        // A dependency is also briefly not ready during each reconciliation.
        let is_waiting = unmet_condition(resource, "Ready").is_some();
        let is_blocking = |it: &(&ObjectName, &Value)| {
            unmet_condition(it.1, "Ready")
                .is_some_and(|ready| is_waiting || ready["status"] == "False")
        };
        let (mut open, mut unready) = (dependencies(name, resource), BTreeMap::new());
        while let Some(next) = open.pop() {
            let Some(owner) = self.resources.get_key_value(&next).filter(is_blocking) else {
                continue;
            };
            if unready.insert(owner.0, owner.1).is_none() {
                let deployed = self.resources.iter().filter(|it| manages(owner, *it));
                open.extend(deployed.map(|it| it.0.clone()).chain(dependencies(owner.0, owner.1)));
            }
        }
        // A workload also needs its own dependencies at run time, even if Flux reports them as ready.
        let needed = Vec::from_iter(unready.iter().flat_map(|it| dependencies(it.0, it.1)));
        let needed = needed.iter().filter_map(|it| self.resources.get_key_value(it));
        let all = unready.into_iter().chain(needed);
        all.flat_map(|(name, resource)| health_inputs(name, resource)).collect()
    }

    /// Reads the objects through which the readers of `inputs` could delete volumes, and those in the
    /// namespaces `others`.
    async fn read_holders(
        &mut self,
        (plan, api): (&KubePlan, &KubeApi),
        inputs: &[&ObjectName],
        others: &[&str],
    ) {
        let affected = self.affected_by(inputs);
        if affected.is_empty() && others.is_empty() {
            return;
        }
        let mut namespaces =
            BTreeSet::from_iter(affected.iter().flat_map(|it| deployed_namespaces(*it)));
        namespaces.extend(others.iter().copied());
        let kinds = HOLDERS.map(|it| KindName::new(it.0, it.1)).to_vec();
        let (mut holders, unread) = list((plan, api), kinds, &namespaces).await;
        let is_unchecked = |it: &&(&ObjectName, &Value)| {
            !it.1["metadata"].is_null()
                && (is_remote(it.1) || deployed_namespaces(**it).any(|it| unread.contains(it)))
        };
        let unchecked = affected.iter().filter(is_unchecked).map(|it| it.0.clone()).collect();
        let (mut owners, mut definitions) = (BTreeSet::new(), BTreeSet::new());
        for owner in holders.iter().flat_map(|(name, it)| order::owners(name, it)) {
            let kind = plan.kinds.get(&owner.kind).filter(|_| owner.kind.is_extension());
            if let Some(kind) = kind.filter(|it| it.namespaced == owner.namespace.is_some()) {
                let name = format!("{}.{}", kind.plural, owner.kind.group);
                let kind = KindName::new("apiextensions.k8s.io", "CustomResourceDefinition");
                definitions.insert(ObjectName { kind, namespace: None, name });
                owners.insert(owner);
            }
        }
        // An agent may list every kind, but not get its objects.
        let kinds = BTreeSet::from_iter(owners.iter().map(|it| it.kind.clone()));
        let listed = list((plan, api), Vec::from_iter(kinds), &namespaces).await.0;
        holders.extend(listed.into_iter().filter(|it| owners.contains(&it.0)));
        let definitions = plan.read_live(Vec::from_iter(definitions)).await;
        holders.extend(definitions.into_iter().filter_map(|(name, it)| Some((name, it.ok()?))));
        (self.holders, self.unchecked) = (holders, unchecked);
    }

    pub(super) async fn survey(
        plan: &KubePlan,
        backup: &OpenedBackup,
        options: &KubeOptions,
    ) -> Result<Self, KubeRestoreError> {
        if !has_reconcilers(plan) {
            return Ok(Self::default());
        }
        let inputs =
            Vec::from_iter(plan.objects.iter().filter(|it| changes_input(it)).map(|it| &it.name));
        let mut found = Self::read((plan, &plan.api), &inputs).await;
        found.read_holders((plan, &plan.api), &inputs, &[]).await;
        found.undone_since = backup.is_safety_file().then(|| backup.info().taken_ms);
        if !found.holders.is_empty() {
            let is_wanted = |name: &ObjectName| found.holders.contains_key(name);
            found.backed_up = read_backed_up(backup, options, is_wanted).await?;
        }
        Ok(found)
    }

    /// Returns whether a reconciler could respond to a change of the object.
    fn responds_to(&self, object: &ObjectName) -> bool {
        self.readers.contains_key(&neighbors_of(object)) || !self.affected_by(&[object]).is_empty()
    }

    /// Returns the reconcilers that read one of these objects, even through a source, and those that they deploy.
    fn affected_by(&self, inputs: &[&ObjectName]) -> Vec<(&ObjectName, &Value)> {
        let waiting = inputs.iter().filter_map(|it| self.readers.get(&neighbors_of(it))).flatten();
        let mut affected =
            BTreeMap::from_iter(waiting.filter_map(|it| self.resources.get_key_value(it)));
        let mut open = Vec::from_iter(inputs.iter().chain(affected.keys()).copied());
        while let Some(input) = open.pop() {
            let readers = references_to(input).filter_map(|it| self.readers.get(&it));
            let readers = readers.flatten().filter_map(|it| self.resources.get_key_value(it));
            let deployed = self.resources.get_key_value(input).into_iter().flat_map(|owner| {
                self.resources.iter().filter(move |it| is_reconciler(it.0) && manages(owner, *it))
            });
            for (name, resource) in readers.chain(deployed) {
                if affected.insert(name, resource).is_none() {
                    open.push(name);
                }
            }
        }
        affected.into_iter().filter(|it| is_reconciler(it.0)).collect()
    }

    /// Returns the objects that these reconcilers manage, each with whether it would be pruned.
    fn managed_by(
        &self,
        reconcilers: &[(&ObjectName, &Value)],
    ) -> Vec<(&ObjectName, &Value, bool)> {
        let managed = self.holders.iter().filter_map(|(name, live)| {
            let owner = reconcilers.iter().find(|it| manages(**it, (name, live)))?;
            Some((name, live, prunes(*owner, live)))
        });
        managed.collect()
    }

    /// Returns the PVCs that are among these objects, or are deleted with them.
    fn claims_deleted_with<'a>(&'a self, mut deleted: BTreeSet<&'a ObjectName>) -> Vec<ObjectName> {
        let defined = deleted.iter().filter(|it| it.kind.is_crd());
        let defined =
            Vec::from_iter(defined.filter_map(|it| terminating::crd_kind(it, &self.holders[*it])));
        deleted.extend(self.holders.keys().filter(|it| defined.contains(&it.kind)));
        // An operator's resource can own a StatefulSet, which can own its PVCs.
        for _ in 0..2 {
            let dependents = self.holders.iter().filter(|(name, live)| {
                order::owners(name, live).iter().any(|it| deleted.contains(it))
                    || name.namespace_name().is_some_and(|it| deleted.contains(&it))
            });
            let dependents = Vec::from_iter(dependents.map(|it| it.0));
            deleted.extend(dependents);
        }
        deleted.into_iter().filter(|it| decide::is_claim(it)).cloned().collect()
    }

    /// Returns the PVCs that the readers of an object are allowed to delete, by pruning, recreating or scaling down.
    fn prunable_claims(&self, input: &ObjectName) -> Vec<ObjectName> {
        let (mut deleted, affected) = (BTreeSet::new(), self.affected_by(&[input]));
        for (name, live, is_pruned) in self.managed_by(&affected) {
            // With `force`, Flux recreates an object whose immutable fields have changed.
            let is_forced = live["metadata"]["annotations"]["kustomize.toolkit.fluxcd.io/force"]
                == "enabled"
                || affected
                    .iter()
                    .any(|it| it.1["spec"]["force"] == true && manages(*it, (name, live)));
            deleted.extend((is_pruned || is_forced).then_some(name));
            if stateful_set::retention(live, "whenScaled") == Some("Delete") {
                let prefixes = Vec::from_iter(claim_prefixes(live));
                deleted.extend(self.holders.keys().filter(|it| {
                    it.namespace == name.namespace && ordinal(&it.name, &prefixes).is_some()
                }));
            }
        }
        self.claims_deleted_with(deleted)
    }

    /// Returns the PVCs that a reconciler could prune with an existing object, once that has its restored marks.
    fn adopted_claims(&self, object: &PlannedObject) -> Vec<ObjectName> {
        let planned = object.value();
        let is_pruned = self.resources.iter().any(|it| {
            is_reconciler(it.0) && manages(it, (&object.name, &planned)) && prunes(it, &planned)
        });
        let holder = self.holders.keys().filter(|it| is_pruned && **it == object.name);
        self.claims_deleted_with(holder.collect())
    }

    /// Returns whether an object is newer than the backup. A journal has only the objects that its restore changed.
    fn is_added(&self, name: &ObjectName) -> bool {
        let created = text(&self.holders[name]["metadata"]["creationTimestamp"]);
        let created = created.parse::<jiff::Timestamp>().ok();
        let created = created.and_then(|it| u64::try_from(it.as_millisecond()).ok());
        !self.backed_up.contains_key(name)
            && self.undone_since.is_none_or(|since| created > Some(since.as_millis()))
    }

    pub(super) fn add_effect(&self, object: &PlannedObject, effect: &mut WriteEffect) {
        if self.holders.is_empty() || !changes_input(object) {
            return;
        }
        let affected = self.affected_by(&[&object.name]);
        if affected.is_empty() {
            return;
        }
        let (mut deleted, mut reverted) = (BTreeSet::new(), BTreeSet::new());
        for (name, live, is_pruned) in self.managed_by(&affected) {
            match self.backed_up.get(name) {
                _ if is_pruned && self.is_added(name) => drop(deleted.insert(name)),
                Some(earlier)
                    if name.kind.is("apps", "StatefulSet")
                        && replicas(earlier) < replicas(live) =>
                {
                    let (name, live, wanted) = (name.clone(), Some(live.clone()), earlier.clone());
                    effect.scalings.push(Scaling {
                        name,
                        live,
                        wanted,
                        owner: None,
                        is_uncertain: true,
                    });
                }
                earlier
                    if name.kind.is_extension()
                        && !name.kind.is_crd()
                        && earlier.is_none_or(|it| it["spec"] != live["spec"]) =>
                {
                    reverted.insert(name);
                }
                _ => {}
            }
        }
        let mut claims = BTreeSet::from_iter(self.claims_deleted_with(deleted));
        claims
            .extend(self.claims_deleted_with(reverted).into_iter().filter(|it| self.is_added(it)));
        effect.added_claims.extend(claims);
    }
}
