//! Plans the step that makes the volumes in a plan's [`Reach`] safe.

use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::restore::RestoreAction;
use jiff::Timestamp;
use proto_types::count;
use serde_json::Value;

use super::bound_volumes;
use crate::objects::catalog::KindCatalog;
use crate::objects::json_fields::text;
use crate::objects::name::one_of_each_kind;
use crate::objects::normalize;
use crate::restore::KubeOptions;
use crate::restore::plan::{KubePlan, PlannedObject};
use crate::restore::rules::reach::{self, Reach};
use crate::restore::rules::reclaim;
use crate::restore::volume_plan::volume_name;
use crate::volume_guard::{marks, requests};

/// The name of the volume guard's policy and of its binding.
const GUARD_NAME: &str = "strongroom-volume-guard";
const NO_ACCESS: &str = "this restore may not change PersistentVolumes, so it cannot protect them. Without the \
    volume guard, a volume is erased if a controller responds by deleting its PVC";

/// Returns whether the cluster or the backup has a kind of Flux or Argo CD, or may have one.
pub(crate) fn has_gitops(plan: &KubePlan, backup: &OpenedBackup, options: &KubeOptions) -> bool {
    let (rules, manifest) = (options.rules.with_built_in(), backup.manifest());
    let mut catalog = plan.kinds.catalog().clone();
    for (source, metadata) in &manifest.metadata {
        if options.choice.sources.as_ref().is_none_or(|it| it.contains(source)) {
            catalog.fill(&KindCatalog::decode(metadata), |_| true);
        }
    }
    // Older backups have no catalog.
    let items = manifest.items.iter().filter(|it| options.choice.matches_source(it));
    one_of_each_kind(items.map(|it| &it.key.path[..])).for_each(|it| catalog.add_kind_of(it));
    let mut kinds = catalog.iter().map(|it| it.0).chain(plan.kinds.unavailable_groups());
    kinds.any(|it| rules.is_gitops(it))
}

/// Adds the step to a plan that is otherwise finished.
#[proto::boxed]
pub(crate) async fn plan(plan: &mut KubePlan, backup: &OpenedBackup, options: &KubeOptions) {
    let names = |is_wanted: fn(&PlannedObject) -> bool| {
        Vec::from_iter(plan.objects.iter().filter(|it| is_wanted(it)).map(|it| &it.name))
    };
    let written = names(PlannedObject::is_written_or_resumed);
    let terminating = names(|it| it.target.is_terminating);
    let deleted = Vec::from_iter(plan.deletions.iter().map(|it| &it.name));
    let reach = Reach::of([&written, &deleted, &terminating], has_gitops(plan, backup, options));
    if reach.is_empty() && plan.volumes.endangered.is_empty() && !plan.objects.iter().any(is_new) {
        return;
    }
    let listed = requests::list(&plan.observer, requests::VOLUME).await;
    let volumes = listed.as_deref().unwrap_or_default();
    let name = |volume: &Value| text(&volume["metadata"]["name"]).to_owned();
    let keeps_guard = written.iter().chain(&deleted).all(|it| it.name != GUARD_NAME);
    let is_guarded = match volumes.first().filter(|_| keeps_guard) {
        Some(volume) => requests::is_in_force(&plan.observer, &name(volume)).await == Ok(true),
        None => false,
    };
    let rules = options.rules.with_built_in();
    let needs_admin = !is_guarded
        && !listed.as_ref().is_ok_and(Vec::is_empty)
        && written.iter().any(|it| rules.is_gitops(&it.kind));
    let may_patch = !options.is_for_team() && requests::may_patch(&plan.api).await;
    let safety = &mut plan.volumes.safety;
    (safety.reach, safety.is_guarded, safety.needs_admin) = (reach, is_guarded, needs_admin);

    let is_delayed = |it: &&Value| is_guarded && marks::erasure(it) == Some(marks::DELAYED);
    for volume in volumes.iter().filter(is_delayed) {
        plan.volumes.endangered.remove(&name(volume));
    }
    let existing = volumes.iter().filter_map(|it| Some((name(it), plan.precaution_for(it)?)));
    let mut patches = Vec::from_iter(existing);
    let is_unknown = listed.is_err() && !plan.volumes.safety.reach.is_empty();
    // A team relies on the agent to label its volumes.
    let is_exposed = is_unknown || !is_guarded && !patches.is_empty();
    if !may_patch {
        plan.volumes.safety.reach = Reach::default();
        patches.clear();
    }
    let created = plan.objects.iter().filter(|it| is_new(it)).filter_map(|it| {
        Some((it.name.name.clone(), reach::precaution(&it.value(), is_guarded, Timestamp::now())?))
    });
    patches.extend(created);
    for (volume, patch) in &patches {
        if let Some(index) = plan.index_of(&volume_name(volume)) {
            adapt(&mut plan.objects[index], patch);
        }
    }
    let (safety, number) = (&mut plan.volumes.safety, count(patches.len() as u64, "volume"));
    *safety.has_retained.get_mut() = patches.iter().any(|it| reclaim::is_retained(&it.1));
    safety.warning = match () {
        () if is_exposed && !may_patch => Some(NO_ACCESS.to_owned()),
        () if is_unknown => Some(
            "cannot list the volumes, which must be made safe before anything is changed"
                .to_owned(),
        ),
        () if patches.is_empty() => None,
        () if is_guarded => Some(format!(
            "{number} will be marked, so that the volume guard keeps the data for seven days if a PVC is deleted"
        )),
        () => Some(format!(
            "{number} will be set to Retain, so that the data survives if a controller deletes a PVC in response"
        )),
    };
}

/// Returns whether this is a volume that is created for a PVC.
fn is_new(object: &PlannedObject) -> bool {
    object.action == RestoreAction::Create && bound_volumes::claim(object).is_some()
}

/// Keeps a write of the volume from reversing the patch, and the patch from counting as a difference.
fn adapt(volume: &mut PlannedObject, patch: &Value) {
    let mut wanted = volume.value();
    if is_new(volume) {
        json_patch::merge(&mut wanted, patch);
    }
    if reclaim::is_retained(patch) {
        wanted["spec"][reclaim::POLICY] = "Retain".into();
        volume.adapted.volatile.push(format!("/spec/{}", reclaim::POLICY));
    }
    volume.bytes = Arc::new(normalize::encode(&wanted));
}
