//! The last stage of planning: finds Kubernetes' own response to the writes and
//! deletions of a restore, a prune or an undo.
//!
//! Each object that will be deleted or lose fields is added to the plan, so that it is shown and
//! saved. A change with unacceptable consequences is taken out of the plan.

pub(crate) mod deletion_rules;
#[cfg(test)]
mod deletion_rules_tests;
pub(crate) mod ownership;
mod rendered_secrets;
mod scale_down;
mod schema_change;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use backup::restore::{ConflictPolicy, FailureReason, RestoreAction};
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use self::deletion_rules::{DeletionProposal, DeletionRules, is_container};
use self::ownership::{OwnershipGraph, may_be_dependent};
use super::KubeOptions;
use super::apply::rejections::describe_failure;
use super::apply::related_objects;
use super::plan::join_names;
use super::plan::{ActionGround, DeletionTime, KubePlan, PlannedDeletion, PrunedObject};
use super::planner::own_permissions::CallerIdentity;
use super::rules::{decide, reach};
use crate::api::ApiFailure;
use crate::api::list::{ListSelector, Lister};
use crate::objects::name::{KindName, ObjectName};

const MAX_CONCURRENT_GETS: usize = 16;

/// How to handle a write after which the cluster would delete volumes or fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DataLossPolicy {
    Refuse,
    Skip,
    Allow,
}

impl DataLossPolicy {
    pub(super) fn of(is_allowed: bool, on_conflict: ConflictPolicy) -> Self {
        match on_conflict {
            _ if is_allowed => Self::Allow,
            ConflictPolicy::Skip => Self::Skip,
            _ => Self::Refuse,
        }
    }
}

/// The data that the cluster deletes in response to one write.
#[derive(Default)]
struct DataLoss {
    /// Completes the sentence "the cluster would ...".
    description: String,
    claims: Vec<ObjectName>,
    pruned: Vec<PrunedObject>,
    /// Lists every loss, if the description is shortened.
    warnings: Vec<String>,
}

impl KubePlan {
    /// Reads objects from the cluster.
    pub(super) async fn read_live(
        &self,
        names: Vec<ObjectName>,
    ) -> Vec<(ObjectName, Result<Value, ApiFailure>)> {
        let reads = stream::iter(names).map(|name| async move {
            let object = match self.kinds.get(&name.kind) {
                Some(kind) => kind.read(&self.api, &name).await,
                None => Err(ApiFailure::NotFound),
            };
            (name, object)
        });
        reads.buffered(MAX_CONCURRENT_GETS).collect().await
    }

    /// Lists the objects of a kind in a namespace, or in the cluster.
    pub(super) async fn list_live(
        &self,
        kind: &KindName,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, ApiFailure> {
        let Some(kind) = self.kinds.get(kind) else { return Ok(Vec::new()) };
        let selector =
            ListSelector { namespace: namespace.map(str::to_owned), ..ListSelector::default() };
        Lister::new(&self.api, kind, selector).collect().await
    }

    /// Lists the objects that deleting `roots` could affect.
    pub(super) async fn survey(&self, roots: &BTreeSet<ObjectName>) -> OwnershipGraph {
        let mut graph = OwnershipGraph::default();
        let scope = |name: &ObjectName| match name.kind.is("", "Namespace") {
            true => Some(name.name.clone()),
            false => name.namespace.clone(),
        };
        let namespaces: Option<BTreeSet<String>> = roots.iter().map(scope).collect();
        let has_cluster_scope = roots.iter().any(|name| name.namespace.is_none());
        let kinds = self.kinds.listable().filter(|it| !roots.is_empty() && may_be_dependent(it));
        let kinds = kinds.filter(|kind| kind.namespaced || has_cluster_scope).cloned().collect();
        graph.reads_references = true;
        graph.add_kinds(&self.api, kinds, &namespaces.unwrap_or_default(), |_, _| None::<()>).await;
        // A namespace contains no built-in kind that is cluster-scoped.
        let is_relevant = |kind| self.kinds.get(kind).is_none_or(|it| it.namespaced);
        let irrelevant = graph.unlisted.keys().filter(|it| !is_relevant(it) && !it.is_extension());
        for kind in irrelevant.cloned().collect::<Vec<_>>() {
            graph.unlisted.remove(&kind);
        }
        graph.unavailable = self.kinds.unavailable_groups().cloned().collect();
        graph
    }

    /// Reads the objects that the cluster will delete because of `cause`, and the volumes of the
    /// PVCs among them. Fails if one cannot be saved.
    async fn indirect_deletions(
        &self,
        mut names: Vec<ObjectName>,
        (cause, time): (&ObjectName, DeletionTime),
        reason: &str,
    ) -> Result<Vec<PlannedDeletion>, String> {
        let mut deletions = Vec::new();
        while !names.is_empty() {
            for (name, object) in self.read_live(std::mem::take(&mut names)).await {
                let is_volume = name.kind.is("", "PersistentVolume");
                let (kind, object) = match (self.kinds.get(&name.kind), object) {
                    (Some(kind), Ok(object)) => (kind, object),
                    (None, _) | (_, Err(ApiFailure::NotFound)) => continue,
                    // A user of one namespace cannot read volumes, and has accepted their loss.
                    (_, Err(ApiFailure::Forbidden { .. })) if is_volume => continue,
                    (_, Err(failure)) => {
                        return Err(format!(
                            "{name} cannot be saved: {}",
                            describe_failure(&failure)
                        ));
                    }
                };
                let spec = &object["spec"];
                if is_volume && spec["persistentVolumeReclaimPolicy"] != "Delete" {
                    continue;
                }
                if let Some(volume) =
                    spec["volumeName"].as_str().filter(|_| decide::is_claim(&name))
                {
                    let path = format!("core/PersistentVolume/{volume}");
                    names.extend(ObjectName::parse(path.as_bytes()));
                }
                let deletion = PlannedDeletion::new(kind, name, object, time, reason);
                deletions.push(PlannedDeletion { causes: vec![cause.clone()], ..deletion });
            }
        }
        Ok(deletions)
    }

    /// Adds deletions, except those of objects that are deleted already.
    fn add_deletions(&mut self, deletions: Vec<PlannedDeletion>) {
        for deletion in deletions {
            if self.deletions.iter().all(|known| known.name != deletion.name) {
                self.add_deletion(deletion);
            }
        }
    }
}

/// Returns the proposed deletions that will take place, if the plan writes a CRD. These objects may
/// lose fields.
pub(super) async fn deleted_before_pruning(
    plan: &KubePlan,
    deletions: &BTreeMap<ObjectName, PlannedDeletion>,
    proposal: &DeletionProposal,
) -> BTreeSet<ObjectName> {
    if !plan.overwritten().any(|object| object.name.kind.is_crd()) {
        return BTreeSet::new();
    }
    let mut graph = plan.survey(&proposal.names).await;
    deletions.values().for_each(|deletion| graph.add_deleted(deletion));
    let kept = DeletionRules::new(&graph, &plan.objects, proposal).kept();
    proposal.names.iter().filter(|name| !kept.contains_key(name)).cloned().collect()
}

/// Adds the consequences of the plan's writes. `proposed` are deletions that may follow them.
pub(super) async fn check_writes(
    plan: &mut KubePlan,
    options: &KubeOptions,
    proposed: &BTreeSet<ObjectName>,
) {
    for index in 0..plan.objects.len() {
        let object = &plan.objects[index];
        if !object.action.writes() && object.action != RestoreAction::Conflict {
            continue;
        }
        let loss = match object.name.kind.is_crd() {
            true => schema_change::pruned_objects(plan, index, proposed).await,
            false => scale_down::deleted_claims(plan, object).await,
        };
        if let Some(loss) = loss {
            handle_data_loss(plan, index, loss, options).await;
        }
    }
    plan.warnings.extend(rendered_secrets::warning(plan));
    related_objects::add_to_plan(plan, options).await;
    check_cascades(plan, options).await;
}

async fn handle_data_loss(
    plan: &mut KubePlan,
    index: usize,
    loss: DataLoss,
    options: &KubeOptions,
) {
    let DataLoss { description, claims, pruned, warnings } = loss;
    let name = plan.objects[index].name.clone();
    let reason = format!(
        "the cluster would {description}{}",
        options.for_reader("; this needs --allow-data-loss", "")
    );
    let (ground, action, reason) = match options.on_data_loss {
        DataLossPolicy::Refuse => (ActionGround::DataLoss, RestoreAction::Conflict, reason),
        DataLossPolicy::Skip => {
            plan.warnings.push(format!("{name} is not restored: {reason}"));
            (ActionGround::DataLoss, RestoreAction::Skip, reason)
        }
        DataLossPolicy::Allow => {
            let reason = format!("Kubernetes deletes it, with its data, once {name} is written");
            match plan.indirect_deletions(claims, (&name, DeletionTime::WithCause), &reason).await {
                Ok(deletions) => {
                    plan.add_deletions(deletions);
                    plan.pruned_objects.extend(pruned);
                    plan.warnings.extend(warnings);
                    plan.objects[index].reason += &format!("; the cluster will {description}");
                    return;
                }
                Err(reason) => return plan.objects[index].refuse(FailureReason::Blocked, reason),
            }
        }
    };
    plan.objects[index].propose(ground, action, reason);
}

/// Adds the objects that are garbage-collected after a recreation, or after a deletion that an
/// operator rule requires.
async fn check_cascades(plan: &mut KubePlan, options: &KubeOptions) {
    let required = plan.deletions.iter().filter(|it| it.time == DeletionTime::BeforeWrites);
    let required: BTreeSet<ObjectName> = required.map(|it| it.name.clone()).collect();
    let may_cascade = |name: &&ObjectName| {
        options.on_conflict == ConflictPolicy::Recreate
            && (name.kind.is_extension() || decide::generated_kind(&name.kind).is_some())
    };
    let replaced = plan.overwritten().map(|object| &object.name).filter(may_cascade);
    let roots: BTreeSet<ObjectName> = replaced.chain(&required).cloned().collect();
    let graph = plan.survey(&roots).await;
    let rules = options.rules.with_built_in();
    for root in &roots {
        let is_required = required.contains(root);
        // A recreation orphans the dependents, and then deletes those that the root generated.
        let generated = decide::generated_kind(&root.kind);
        let mut deleted: Vec<&ObjectName> = graph.direct_dependents(root).collect();
        deleted.retain(|name| Some(&name.kind) == generated.as_ref());
        let gone = graph.collected_with(if is_required { vec![root] } else { deleted });
        let others = gone.into_keys().filter(|name| *name != root && !graph.is_generated(name));
        let mut others: Vec<ObjectName> = others.cloned().collect();
        others.sort();
        let claim = others.iter().find(|name| decide::is_claim(name));
        let claim = claim.filter(|_| options.on_data_loss != DataLossPolicy::Allow);
        let live = plan.index_of(root).and_then(|index| plan.objects[index].target.live.as_ref());
        let of_operator = live.filter(|_| !is_required).and_then(|live| {
            let by_rule = rules.reason_to_keep(&root.kind, &[], &live.value(), false);
            by_rule.filter(|_| root.kind.is_extension()).or_else(|| graph.operator_obstacle(root))
        });
        let failure = match (&of_operator, claim) {
            (None, Some(_)) => FailureReason::DataLoss,
            _ => FailureReason::Unrestorable,
        };
        let obstacle = of_operator.or(claim.map(|claim| {
            format!(
                "deleting it would also delete {claim}{}",
                options.for_reader(", which needs --allow-data-loss", "")
            )
        }));
        let (time, verb) = match is_required {
            true => (DeletionTime::WithCause, "deleted"),
            false => (DeletionTime::WithRecreation, "recreated"),
        };
        let reason = format!("Kubernetes deletes it once {root} is {verb}");
        let deletions = match obstacle {
            Some(obstacle) => Err(obstacle),
            None => plan.indirect_deletions(others, (root, time), &reason).await,
        };
        match deletions {
            // Whether a recreation is needed is not known yet, so these objects stay in the plan.
            Ok(mut deletions) if !is_required => plan.deletions.append(&mut deletions),
            Ok(deletions) => plan.add_deletions(deletions),
            Err(obstacle) if is_required => {
                plan.deletions.retain(|deletion| deletion.name != *root);
                plan.warnings.push(format!("{root} is not deleted, because {obstacle}"));
            }
            Err(obstacle) => {
                drop(plan.recreation_obstacles.insert(root.clone(), (failure, obstacle)))
            }
        }
    }
}

/// Adds the proposed deletions that are safe to the plan, with their consequences. Returns the
/// others, each with the reason why it is kept.
pub(super) async fn check_deletions(
    plan: &mut KubePlan,
    mut deletions: BTreeMap<ObjectName, PlannedDeletion>,
    mut proposal: DeletionProposal,
) -> BTreeMap<ObjectName, String> {
    let mut graph = plan.survey(&deletions.keys().cloned().collect()).await;
    deletions.values().for_each(|deletion| graph.add_deleted(deletion));
    if !graph.unlisted.is_empty() {
        plan.warnings.push(format!(
            "cannot check whether objects of these kinds use or depend on the deleted ones, \
             because they cannot be listed: {}",
            join_names(graph.unlisted.keys())
        ));
    }
    for name in own_permissions(plan, &deletions).await {
        let reason = "it grants permissions to the user who runs this command";
        proposal.kept.insert(name, reason.to_owned());
    }
    // An object whose dependent cannot be saved is kept, which may keep others.
    let (effects, indirect) = loop {
        let rules = DeletionRules::new(&graph, &plan.objects, &proposal);
        let kept = rules.kept();
        let (effects, before, mut indirect) = (rules.effects(&kept), kept.len(), Vec::new());
        proposal.kept = kept;
        for (root, effect) in &effects {
            let reason = format!("Kubernetes deletes it once {root} is deleted");
            let cause = (root, DeletionTime::WithCause);
            match plan.indirect_deletions(effect.saved.clone(), cause, &reason).await {
                Ok(found) => indirect.extend(found),
                Err(reason) => drop(proposal.kept.insert(root.clone(), reason)),
            }
        }
        if proposal.kept.len() == before {
            break (effects, indirect);
        }
    };
    deletions.retain(|name, _| !proposal.kept.contains_key(name));
    for (name, mut deletion) in deletions {
        if let Some(effect) = effects.get(&name).filter(|it| !it.generated.is_empty()) {
            let names = join_names(&effect.generated);
            deletion.reason += &format!("; these generated objects are deleted with it: {names}");
        }
        if is_container(&name.kind) {
            deletion.time = DeletionTime::Last;
        }
        plan.deletions.push(deletion);
    }
    plan.add_deletions(indirect);
    proposal.kept
}

/// Returns the objects among `names` whose deletion is known to delete no volume and no other data.
pub(super) async fn harmless_to_delete(
    plan: &KubePlan,
    mut names: BTreeSet<ObjectName>,
    has_gitops: bool,
) -> BTreeSet<ObjectName> {
    // An operator may delete anything when its custom resource is deleted.
    names.retain(|it| {
        !it.kind.is_extension() && !is_container(&it.kind) && !it.kind.is("apps", "StatefulSet")
    });
    // Flux or Argo CD may prune once their values are gone.
    names.retain(|it| !has_gitops || !reach::is_plain_data(it));
    let graph = plan.survey(&names).await;
    let is_harmless = |name: &ObjectName| {
        graph.uid(name).is_some()
            && graph.obstacle(name).is_none()
            && graph.unlisted_obstacle(name).is_none()
            && graph.held_claim(name).is_none()
            && graph
                .all_dependents(name)
                .into_iter()
                .all(|it| graph.is_generated(it) && !decide::is_claim(it))
    };
    names.retain(is_harmless);
    names
}

/// Returns the caller's own ServiceAccount, bindings and roles among the deletions.
async fn own_permissions(
    plan: &KubePlan,
    deletions: &BTreeMap<ObjectName, PlannedDeletion>,
) -> Vec<ObjectName> {
    let is_account = |name: &ObjectName| name.kind.is("", "ServiceAccount");
    let names = || deletions.keys().filter(|name| is_account(name) || decide::is_rbac(name));
    let scopes: HashSet<Option<String>> = names().map(|name| name.namespace.clone()).collect();
    if scopes.is_empty() {
        return Vec::new();
    }
    let Some(caller) = CallerIdentity::fetch(&plan.api).await else { return Vec::new() };
    let own = caller.rbac_objects(&plan.api, &plan.kinds, &scopes).await;
    let is_own = |name: &&ObjectName| {
        let account =
            json!({"kind": "ServiceAccount", "namespace": name.namespace, "name": name.name});
        own.contains(name)
            || is_account(name) && caller.is_subject_of(&json!({ "subjects": [account] }))
    };
    names().filter(is_own).cloned().collect()
}
