//! Retains the volumes that Flux, Argo CD or Helm could erase in response to a restore.
//!
//! These tools delete PVCs in many ways besides pruning, and Git may have changed since the backup. So
//! this ignores their settings, and covers every namespace in which an affected reconciler has objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::restore::{FailureReason, RestoreAction};

use super::relations::{
    RECONCILERS, deployed_namespaces, is_behind, is_component, is_failing_source, is_input,
    is_prerequisite, is_reconciler, is_remote, unmet_condition,
};
use super::{HOLDERS, Reconcilers, is_stopped};
use crate::objects::catalog::KindCatalog;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::{normalize, terminating};
use crate::restore::KubeOptions;
use crate::restore::consequences::DataLossPolicy;
use crate::restore::plan::{ActionGround, KubePlan, PlannedObject, join_names};
use crate::restore::planner::volumes::{bound_volumes, rescue};
use crate::restore::rules::volume::{is_tracked, tracking_marks};
use crate::restore::rules::{assigned_fields, decide, helm_record};

/// The PVC of each volume, and whether its deletion has already begun.
type ExposedVolumes = BTreeMap<String, (ObjectName, bool)>;

/// Adds the steps that retain the volumes to a plan that is otherwise finished.
#[proto::boxed]
pub(crate) async fn plan(plan: &mut KubePlan, backup: &OpenedBackup, options: &KubeOptions) {
    retain_created_volumes(plan);
    let mut exposed = rolled_back_claims(plan);
    let is_awaited = awaits_reconciler(plan, backup, options);
    let (mut found, mut triggers) = after_writes(plan, is_awaited, &mut exposed).await;
    exposed.extend(of_terminating(plan).await);
    if options.on_data_loss == DataLossPolicy::Allow {
        triggers.clear();
    }
    // The user has accepted the loss of the others.
    exposed.retain(|_, (claim, _)| plan.deletions.iter().all(|it| it.name != *claim));
    let mut unread = rescue::retain_exposed(plan, options, exposed).await;
    let mut is_exposing = triggers.is_empty();
    let own = plan.objects.first().map(|it| it.name.namespace.clone());
    let is_visible =
        |it: &ObjectName| !options.is_for_team() || Some(&it.namespace) == own.as_ref();
    for trigger in triggers.iter().filter(|_| !unread.is_empty()) {
        let Some(index) = plan.index_of(trigger) else {
            is_exposing = true;
            continue;
        };
        let object = &mut plan.objects[index];
        let mut claims = BTreeSet::from_iter(found.prunable_claims(trigger));
        if is_adopted(object) {
            claims.extend(found.adopted_claims(object));
        }
        claims.retain(|it| unread.contains(it));
        if claims.is_empty() {
            is_exposing = true;
            continue;
        }
        claims.retain(is_visible);
        let volumes = match claims.is_empty() {
            true => "a volume".to_owned(),
            false => format!("the volume of {}", join_names(claims)),
        };
        let reason = format!(
            "Flux or Argo CD could respond by erasing {volumes}, which only a cluster admin's restore can set to Retain"
        );
        // An object that is only resumed matches the backup, and could not be refused otherwise.
        object.propose(ActionGround::Completion, RestoreAction::Refused, "");
        object.refuse(FailureReason::DataLoss, reason);
    }
    plan.volumes.triggers = triggers;

    unread.retain(|it| is_exposing && is_visible(it));
    found.unchecked.retain(is_visible);
    plan.warnings.extend((!found.unchecked.is_empty()).then(|| format!(
        "cannot check or retain the volumes of {}, which are in another cluster, or in a namespace \
         that you may not list. They are erased if the state that is deployed next lacks their PVCs",
        join_names(found.unchecked)
    )));
    plan.warnings.extend((!unread.is_empty()).then(|| format!(
        "the volumes of {} cannot be set to Retain with these permissions. They are erased if the state \
         that is deployed next lacks these PVCs",
        join_names(unread)
    )));
}

/// Returns whether the backed-up cluster had a kind of reconciler that this one lacks. The restore or a
/// later step is then likely to install it.
fn awaits_reconciler(plan: &KubePlan, backup: &OpenedBackup, options: &KubeOptions) -> bool {
    let is_missing = |catalog: KindCatalog| {
        let mut kinds = RECONCILERS.iter().map(|it| KindName::new(it.0, it.1));
        kinds.any(|it| catalog.get(&it).is_some() && plan.kinds.get(&it).is_none())
    };
    let sources = options.choice.sources.as_ref();
    backup.manifest().metadata.iter().any(|(source, metadata)| {
        sources.is_none_or(|it| it.contains(source)) && is_missing(KindCatalog::decode(metadata))
    })
}

/// Returns the selected objects that can hold volumes, and that a reconciler manages.
fn tracked_holders(plan: &KubePlan) -> impl Iterator<Item = &ObjectName> {
    let tracked = plan.objects.iter().filter(|it| can_hold(&it.name) && is_tracked(&it.value()));
    tracked.map(|it| &it.name)
}

/// Creates volumes with `Retain` in the namespaces where a reconciler manages PVCs or their owners. It
/// may not be installed yet, and prunes whatever has left Git since the backup.
fn retain_created_volumes(plan: &mut KubePlan) {
    let is_created = |it: &PlannedObject| it.action == RestoreAction::Create;
    if !plan.objects.iter().any(|it| is_created(it) && bound_volumes::claim(it).is_some()) {
        return;
    }
    let tracked = scopes(&Vec::from_iter(tracked_holders(plan)));
    let tracked = BTreeSet::from_iter(tracked.into_iter().map(|it| Some(it.to_owned())));
    for volume in plan.objects.iter_mut().filter(|it| is_created(it)) {
        if bound_volumes::claim(volume).is_some_and(|it| tracked.contains(&it.namespace)) {
            let mut wanted = volume.value();
            if assigned_fields::retain_data(&volume.name.kind, &mut wanted) {
                volume.bytes = Arc::new(normalize::encode(&wanted));
                let note =
                    "gets the reclaim policy Retain, because Flux or Argo CD could delete its PVC";
                volume.backup.left_behind.push(note.to_owned());
            }
        }
    }
}

fn can_hold(name: &ObjectName) -> bool {
    name.kind.is_extension() || HOLDERS.iter().any(|it| name.kind.is(it.0, it.1))
}

/// Returns the volumes of the PVCs that keep a mark which their rolled-back release lacks. An
/// uninstallation reads the marks only from the release's record.
fn rolled_back_claims(plan: &KubePlan) -> ExposedVolumes {
    let writes_record = plan
        .objects
        .iter()
        .any(|it| it.action.writes() && helm_record::revision_of(&it.name).is_some());
    let marked = plan.objects.iter().filter(|it| writes_record && it.target.has_gained_keep);
    marked.filter_map(|it| Some((it.volume()?, (it.name.clone(), false)))).collect()
}

/// Returns whether a write hands an existing object that can hold volumes to a reconciler, which
/// prunes it unless Git has it.
fn is_adopted(object: &PlannedObject) -> bool {
    object.target.live.as_ref().filter(|_| can_hold(&object.name)).is_some_and(|live| {
        let planned = object.value();
        is_tracked(&planned) && tracking_marks(&planned) != tracking_marks(&live.value())
    })
}

/// Returns the namespaces that are among these objects, or contain them.
fn scopes<'a>(names: &[&'a ObjectName]) -> BTreeSet<&'a str> {
    let scope = |it: &&'a ObjectName| match it.kind.is("", "Namespace") {
        true => Some(&*it.name),
        false => it.namespace.as_deref(),
    };
    names.iter().filter_map(scope).collect()
}

/// Adds the volumes that the plan's changes expose. Returns the reconcilers, and the objects to whose
/// writes they respond. `is_awaited` is the result of [`awaits_reconciler`].
async fn after_writes(
    plan: &KubePlan,
    is_awaited: bool,
    exposed: &mut ExposedVolumes,
) -> (Reconcilers, BTreeSet<ObjectName>) {
    let reader = (plan, &plan.observer);
    let written = || plan.objects.iter().filter(|it| it.is_written_or_resumed());
    let components = written().filter(|it| is_component(&it.value())).map(|it| &it.name);
    let deleted = plan.deletions.iter().filter(|it| is_component(&it.live.value()));
    let components = Vec::from_iter(components.chain(deleted.map(|it| &it.name)));
    let changed = written().map(|it| &it.name).chain(plan.deletions.iter().map(|it| &it.name));
    let changed = Vec::from_iter(changed);
    let inputs = changed.iter().copied().filter(|it| is_input(it) || is_prerequisite(it));
    let inputs = Vec::from_iter(inputs.chain(components.iter().copied()));
    let adopted = Vec::from_iter(written().filter(|it| is_adopted(it)).map(|it| &it.name));
    let mut found = Reconcilers::read(reader, &changed).await;
    let unknown = scopes(if found.is_partial { &inputs } else { &[] });
    let handed_over = scopes(&adopted);
    let selected = plan.objects.iter().filter(|_| is_awaited).map(|it| &it.name);
    let selected = scopes(&Vec::from_iter(selected));
    found.add_prerequisites();
    found.add_webhooks(reader).await;
    let triggers = changed.iter().filter(|it| components.contains(it) || found.responds_to(it));
    let triggers = BTreeSet::from_iter(triggers.chain(&adopted).map(|it| (*it).clone()));
    let all = Vec::from_iter(found.resources.keys().filter(|_| !components.is_empty()).cloned());
    // Any write may let a reconciler catch up with Git, as when it repairs a database or the Git server.
    let is_stopped = !found.resources.is_empty() && !plan.is_for_team && is_stopped(reader).await;
    let behind = found.resources.iter().filter(|(name, it)| {
        // After each commit, a resource also waits briefly for dependencies that are ready.
        let is_queued = unmet_condition(it, "Ready")
            .is_some_and(|it| it["reason"] == "DependencyNotReady")
            && found.blocking_inputs((name, it)).is_empty();
        let is_waiting = (is_behind(name, it) && !is_queued || is_failing_source(name, it))
            && found.may_deploy((name, it));
        let may_be_waiting = is_stopped && is_reconciler(name) && it["spec"]["suspend"] != true;
        (is_waiting || may_be_waiting) && !is_remote(it)
    });
    let mut behind = Vec::from_iter(behind.map(|it| it.0.clone()));
    // That is too little evidence to stop a user who cannot retain volumes.
    if !behind.is_empty() && (plan.is_for_team || !plan.api.may_patch_volumes().await) {
        behind.clear();
    }
    let inputs = Vec::from_iter(triggers.iter().chain(&all).chain(&behind));
    let others = Vec::from_iter(unknown.iter().chain(&handed_over).chain(&selected).copied());
    found.read_holders(reader, &inputs, &others).await;

    // The objects still show whether a reconciler that is not installed, or cannot be listed, manages them.
    let mut awaiting = BTreeSet::new();
    if is_awaited {
        let installs = !components.is_empty() || written().any(|it| is_reconciler(&it.name));
        let live = found.holders.iter().filter(|it| is_tracked(it.1)).map(|it| it.0);
        awaiting = scopes(&Vec::from_iter(live.chain(tracked_holders(plan))));
        awaiting.retain(|it| installs || selected.contains(it));
    }
    for (name, live) in &found.holders {
        let own = name.namespace.as_deref().unwrap_or_default();
        let is_exposed = handed_over.contains(own)
            || awaiting.contains(own)
            || unknown.contains(own) && is_tracked(live);
        let volume =
            live["spec"]["volumeName"].as_str().filter(|_| is_exposed && decide::is_claim(name));
        exposed.extend(volume.map(|it| (it.to_owned(), (name.clone(), false))));
    }
    // An earlier step may have created the volume of a restored PVC.
    let restored =
        written().filter(|it| awaiting.contains(it.name.namespace.as_deref().unwrap_or_default()));
    exposed.extend(restored.filter_map(|it| Some((it.volume()?, (it.name.clone(), false)))));

    let affected = found.affected_by(&inputs);
    let managed = BTreeSet::from_iter(found.managed_by(&affected).into_iter().map(|it| it.0));
    let local = affected.iter().filter(|it| !is_remote(it.1));
    let mut namespaces = BTreeSet::from_iter(local.flat_map(|it| deployed_namespaces(*it)));
    namespaces.extend(managed.iter().filter_map(|it| it.namespace.as_deref()));
    let within = found
        .holders
        .keys()
        .filter(|it| it.namespace.as_deref().is_some_and(|it| namespaces.contains(it)));
    let claims = found.claims_deleted_with(within.chain(managed).collect());
    let mut volumes = volumes_of(&found, claims, false);
    // A team is not told of the deletions in other namespaces.
    volumes.values_mut().for_each(|(_, is_doomed)| *is_doomed &= !plan.is_for_team);
    exposed.extend(volumes);
    (found, triggers)
}

/// Returns the volumes of the selected reconcilers that are being deleted.
async fn of_terminating(plan: &KubePlan) -> ExposedVolumes {
    let ending =
        plan.objects.iter().filter(|it| it.target.is_terminating && is_reconciler(&it.name));
    let ending = Vec::from_iter(ending.map(|it| &it.name));
    let mut found = Reconcilers::read((plan, &plan.api), &ending).await;
    found.read_holders((plan, &plan.api), &ending, &[]).await;
    let managed = found.managed_by(&found.affected_by(&ending));
    volumes_of(
        &found,
        found.claims_deleted_with(managed.into_iter().map(|it| it.0).collect()),
        true,
    )
}

fn volumes_of(found: &Reconcilers, claims: Vec<ObjectName>, is_doomed: bool) -> ExposedVolumes {
    let volume = |claim: ObjectName| {
        let live = &found.holders[&claim];
        // A rollout restarts the pods that still hold a terminating PVC.
        let is_doomed = is_doomed || terminating::deletion_timestamp(live).is_some();
        Some((live["spec"]["volumeName"].as_str()?.to_owned(), (claim, is_doomed)))
    };
    claims.into_iter().filter_map(volume).collect()
}
