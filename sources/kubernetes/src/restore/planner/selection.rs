//! The first stage of planning: reads the selected objects, and those that they need, from the backup.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::restore::{RestoreAction, contents};
use bundle::{BlobLocation, ItemKind, Piece};
use serde_json::Value;

use super::adapt::ObjectAdapter;
use super::copies::NamespaceMapper;
use super::helm_release::ReleaseCompanions;
use super::neuvector_secret::VerifiedStoreSecret;
use super::volumes::{volume_snapshots, workload_claims};
use super::{ClusterIdentity, dependencies, finished_runs, volumes};
use crate::config::select::{is_harmful_kind, is_mirror_kind, names_kind};
use crate::objects::name::ObjectName;
use crate::objects::{
    managed_fields, normalize, operator_rules, rollout, terminating, volume_snapshot,
};
use crate::restore::plan::{
    ActionGround, BackupDetails, KubePlan, PlannedObject, SelectedObject, TargetDetails, join_names,
};
use crate::restore::rules::{assigned_fields, decide, order, volume};
use crate::restore::{KubeOptions, KubeRestoreError};

/// The PVCs that were loaded without being selected.
pub(super) struct AddedClaims {
    /// Those that a selected workload uses.
    pub(super) used: BTreeSet<ObjectName>,
    /// Those that may share a workload with a replaced one.
    pub(super) siblings: BTreeSet<ObjectName>,
}

/// Fills the plan with the chosen objects and their dependencies, sorted by name.
pub(super) async fn load(
    plan: &mut KubePlan,
    backup: &OpenedBackup,
    options: &KubeOptions,
    (chosen, verified): (Vec<SelectedObject>, &[VerifiedStoreSecret]),
    identity: &ClusterIdentity,
) -> Result<AddedClaims, KubeRestoreError> {
    // For an unidentified cluster, assume the case in which each step changes less.
    let is_other = !identity.is_same;
    let moves = NamespaceMapper::find(&plan.api, &options.namespaces, identity.is_other).await?;
    let mut adapter = ObjectAdapter::new(backup, options, &plan.api, &plan.kinds, &moves).await?;
    let mut objects = read(backup, options, chosen, verified, &mut adapter, is_other).await?;
    if objects.iter().all(|object| object.is_dependency) {
        return Err(KubeRestoreError::NothingMatches);
    }
    moves.check(backup, &objects)?;
    let (claims, omitted) =
        ReleaseCompanions::of(options, &plan.kinds, &objects).select(backup, options, &objects);
    objects.extend(read(backup, options, claims, &[], &mut adapter, is_other).await?);

    let siblings = volumes::sibling_claims(backup, options, &objects);
    let sibling_names = siblings.iter().map(|it| it.name.clone()).collect();
    objects.extend(read(backup, options, siblings, &[], &mut adapter, is_other).await?);
    let volumes = volumes::required_volumes(backup, options, &objects);
    objects.extend(read(backup, options, volumes, &[], &mut adapter, is_other).await?);
    let of_snapshots = volume_snapshots::required_contents(backup, options, &objects).await?;
    objects.extend(read(backup, options, of_snapshots, &[], &mut adapter, is_other).await?);
    let needed = dependencies::cluster_dependencies(backup, options, &objects);
    objects.extend(read(backup, options, needed, &[], &mut adapter, is_other).await?);
    // These are kept only if their volumes exist, so they need no dependencies.
    let claims = workload_claims::select(backup, options, &objects).await?;
    let used = claims.iter().map(|it| it.name.clone()).collect();
    objects.extend(read(backup, options, claims, &[], &mut adapter, is_other).await?);
    objects.sort_by(|a, b| (&a.name, a.is_dependency).cmp(&(&b.name, b.is_dependency)));
    objects.dedup_by(|later, first| later.is_dependency && later.name == first.name);
    if let Some(pair) = objects.windows(2).find(|pair| pair[0].name == pair[1].name) {
        return Err(KubeRestoreError::Collision { path: pair[0].path.clone() });
    }
    plan.objects = objects;
    plan.warnings.extend(omitted);
    if options.reattaches_volumes && plan.objects.iter().all(|it| !decide::is_claim(&it.name)) {
        plan.warnings
            .push("--reattach-volumes has no effect, because no PVC is selected".to_owned());
    }
    Ok(AddedClaims { used, siblings: sibling_names })
}

/// Returns the selected items, their namespaces and the CRDs of their API groups.
pub(super) fn select_objects(
    backup: &OpenedBackup,
    options: &KubeOptions,
    verified: &[VerifiedStoreSecret],
) -> Result<Vec<SelectedObject>, KubeRestoreError> {
    let selection = options.choice.selection();
    let (mut chosen, mut namespaces, mut definitions) = (Vec::new(), Vec::new(), Vec::new());
    for (index, item) in backup.manifest().items.iter().enumerate() {
        let of_source = options.choice.matches_source(item);
        if item.kind != ItemKind::Object || !of_source {
            continue;
        }
        let name =
            ObjectName::parse(&item.key.path).ok_or(KubeRestoreError::NotAnObject { index })?;
        let is_omitted = is_mirror_kind(&name.kind)
            || is_harmful_kind(&name.kind) && options.choice.include.is_empty();
        if !is_omitted && selection.chooses(&item.key.path) && options.choice.matches_name(item) {
            chosen.push(SelectedObject { index, name, is_dependency: false });
        } else if name.kind.is("", "Namespace") && !options.choice.exclude.matches(&item.key.path) {
            namespaces.push(SelectedObject { index, name, is_dependency: true });
        } else if name.kind.is_crd() && !options.choice.exclude.matches(&item.key.path) {
            definitions.push(SelectedObject { index, name, is_dependency: true });
        }
    }
    for secret in verified {
        secret.add_if_missing(&mut chosen, &options.choice.include);
    }
    if chosen.is_empty() {
        return Err(KubeRestoreError::NothingMatches);
    }
    let needed: HashSet<String> = chosen.iter().filter_map(|c| c.name.namespace.clone()).collect();
    let groups: HashSet<String> = chosen.iter().map(|c| c.name.kind.group.clone()).collect();
    chosen.extend(namespaces.into_iter().filter(|c| needed.contains(&c.name.name)));
    let group = |c: &SelectedObject| c.name.name.split_once('.').map(|(_, group)| group.to_owned());
    let definitions = definitions.into_iter();
    chosen.extend(definitions.filter(|c| group(c).is_some_and(|group| groups.contains(&group))));
    Ok(chosen)
}

/// Decrypts the selected objects and converts them to their form in the target.
async fn read(
    backup: &OpenedBackup,
    options: &KubeOptions,
    chosen: Vec<SelectedObject>,
    verified: &[VerifiedStoreSecret],
    adapter: &mut ObjectAdapter<'_>,
    is_other: bool,
) -> Result<Vec<PlannedObject>, KubeRestoreError> {
    let indexes: Vec<usize> = chosen.iter().map(|chosen| chosen.index).collect();
    let mut contents = contents(backup, &indexes).await?;
    let mut objects = Vec::with_capacity(chosen.len());
    for SelectedObject { index, name, mut is_dependency } in chosen {
        let mut bytes = contents.remove(&index).unwrap_or_default();
        let is_corrected =
            verified.iter().any(|secret| secret.correct(backup, (index, &name), &mut bytes));
        let mut value: Value =
            backup::json::parse(&bytes).map_err(|_| KubeRestoreError::NotAnObject { index })?;
        if !is_dependency && !options.choice.matches_content(&bytes) {
            // The objects that do match may still need it.
            is_dependency = name.kind.is("", "Namespace") || name.kind.is_crd();
            if !is_dependency {
                continue;
            }
        }
        // A StatefulSet's controller records its revisions again.
        let mut globs = options.choice.include.expanded();
        if rollout::is_stateful_set_revision(&name.kind, &value)
            && !globs.any(|glob| names_kind(glob, &name.kind))
        {
            continue;
        }
        // Built-in kinds recompute their status. With an old status, a running Job would appear
        // overdue and an address would appear taken.
        let snapshot_handle = volume_snapshot::take_snapshot_handle(&name.kind, &mut value);
        let mut status = value.get("status").cloned();
        let has_whole_status = status != operator_rules::essential_status(&name.kind, &value)
            && !rollout::is_recorded(&value);
        let needs_status =
            name.kind.is_extension() || finished_runs::is_finished(&name.kind, &value);
        let managers = managed_fields::take(&mut value).map(Arc::new);
        let was_terminating = terminating::deletion_timestamp(&value).is_some();
        normalize::normalize(&name.kind, &mut value, false);
        if decide::is_claim(&name) {
            volume::remove_replica_owner(&mut value);
        }
        let original = name;
        let source = &backup.manifest().items[index].key.source;
        let (adapted, name, left_behind) =
            adapter.adapt(source, &original, &mut value, &mut status).await?;
        let status =
            status.filter(|_| needs_status).map(|status| Arc::new(normalize::encode(&status)));
        let mut remark = "";
        if is_corrected {
            remark = "restored with the keys that decrypt the backup's NeuVector configuration, \
                      because the live Secret had been replaced or deleted";
        }
        if is_dependency && original.kind.is("", "PersistentVolume") {
            remark = "recreated for its PVC; its data is available only if the disk still exists";
        }
        if is_other && assigned_fields::retain_data(&original.kind, &mut value) {
            remark = "its policy is set to Retain, because the original cluster may still use the storage";
        }
        let copied_from = (name != original).then(|| original.namespace.unwrap_or(original.name));
        if copied_from.is_some() {
            assigned_fields::clear_assigned(&name.kind, &mut value);
        }
        let content = &backup.manifest().items[index].content;
        let is_key =
            |piece: &Piece| matches!(piece, Piece::Blob { location: BlobLocation::Key, .. });
        objects.push(PlannedObject {
            path: name.to_string(),
            action: RestoreAction::Create,
            ground: ActionGround::Comparison,
            reason: String::new(),
            refusal: None,
            how_to_name: options.for_reader("as KIND/NAME or with --include", "in spec.include"),
            version: value["apiVersion"].as_str().unwrap_or_default().to_owned(),
            backup: BackupDetails {
                owners: order::owners(&name, &value),
                status,
                has_whole_status,
                copied_from,
                managers,
                left_behind,
                is_key: is_corrected || content.iter().any(is_key),
                was_terminating,
                snapshot_handle,
                lost_volume: None,
            },
            target: TargetDetails::default(),
            name,
            bytes: Arc::new(normalize::encode(&value)),
            kind: None,
            remark,
            is_dependency,
            left_out: None,
            adapted,
        });
    }
    // Drop namespaces whose objects were all excluded by the label selector.
    let chosen = objects.iter().filter(|object| !object.is_dependency);
    let needed: HashSet<String> = chosen.filter_map(|o| o.name.namespace.clone()).collect();
    let is_needed =
        |name: &ObjectName| !name.kind.is("", "Namespace") || needed.contains(&name.name);
    objects.retain(|object| !object.is_dependency || is_needed(&object.name));
    Ok(objects)
}

/// Reads objects as the backup has them, whether or not they are selected. They have their names in
/// the target.
pub(crate) async fn read_backed_up(
    backup: &OpenedBackup,
    options: &KubeOptions,
    is_wanted: impl Fn(&ObjectName) -> bool,
) -> Result<BTreeMap<ObjectName, Value>, KubeRestoreError> {
    let items = backup.manifest().items.iter().enumerate();
    let items =
        items.filter(|(_, it)| it.kind == ItemKind::Object && options.choice.matches_source(it));
    let names = items.filter_map(|(index, item)| {
        Some((index, decide::mapped(&ObjectName::parse(&item.key.path)?, &options.namespaces)))
    });
    let names: BTreeMap<usize, ObjectName> = names.filter(|(_, name)| is_wanted(name)).collect();
    let contents = contents(backup, &Vec::from_iter(names.keys().copied())).await?;
    let parse = |(index, name)| Some((name, backup::json::parse(contents.get(&index)?).ok()?));
    Ok(names.into_iter().filter_map(parse).collect())
}

/// Warns of the selected Secrets that are written with mostly empty values. The last version of a
/// deleted Secret may be one that was blanked.
pub(super) fn blank_warning(objects: &[PlannedObject], options: &KubeOptions) -> Option<String> {
    let is_blank = |it: &&PlannedObject| {
        it.name.kind.is("", "Secret")
            && it.action.writes()
            && it.value()["data"].as_object().is_some_and(|data| {
                !data.is_empty() && 2 * data.values().filter(|it| *it == "").count() >= data.len()
            })
    };
    let is_selection = !options.choice.selects_everything() && !options.is_undo();
    let blank = objects.iter().filter(|_| is_selection).filter(is_blank);
    let blank = Vec::from_iter(blank.map(|it| it.path.clone()));
    (!blank.is_empty()).then(|| {
        format!(
            "at least half of the values of these Secrets are empty in this backup, so they may need an earlier one: {}",
            join_names(blank)
        )
    })
}
