//! Plans a Kubernetes restore, object by object, before anything is changed (invariant P1).

pub(crate) mod adapt;
pub(crate) mod agent_secrets;
mod cluster_identity;
pub(crate) mod copies;
pub(crate) mod dependencies;
mod finished_runs;
mod helm_history;
mod helm_release;
mod namespaces;
mod neuvector_secret;
pub(crate) mod own_permissions;
pub(crate) mod own_releases;
mod patch_schemas;
mod rollouts;
pub(crate) mod terminating_objects;
mod volumes;

use std::collections::HashSet;
use std::sync::Arc;

use bundle::{BlobLocation, Item, ItemKind, Piece};
use point::opened::OpenedPoint;
use point::restore::{RestoreAction, contents};
use serde_json::Value;

use self::adapt::ObjectAdapter;
use self::copies::NamespaceMapper;
use self::helm_release::ReleaseCompanions;
use self::neuvector_secret::VerifiedStoreSecret;
use self::volumes::{bound_volumes, volume_snapshots};
use super::apply::compare::{self, ObjectObservation};
use super::apply::rejections::describe_failure;
use super::apply::validation::grouped_warnings;
use super::apply::{admission, related_objects, server_defaults, status};
use super::plan::{
    KubePlan, KubeValidation, LiveObject, PlannedObject, SelectedObject, SkippedReleases,
    definition, served,
};
use super::{KubeOptions, KubeRestoreError, tokens};
use crate::api::KubeApi;
use crate::api::kinds::{ServedKind, ServedKinds};
use crate::config::select::{is_ipam_kind, names_kind};
use crate::objects::name::{KindName, ObjectName};
use crate::objects::{
    generated, managed_fields, normalize, operator_rules, rollout, terminating, volume_snapshot,
};
use crate::restore::rules::assigned_fields;
use crate::restore::rules::decide::{self, LiveObjectState, decide};
use crate::restore::rules::order::{self, OrderingInput};

/// Inspects the cluster and plans an action for every selected object. Changes nothing. Conflicts
/// are recorded in the plan.
pub(super) async fn plan(
    point: &OpenedPoint,
    options: &KubeOptions,
) -> Result<KubePlan, KubeRestoreError> {
    let api = KubeApi::connect_as(&options.connection, !options.is_automatic).await?;
    let verified = VerifiedStoreSecret::selected(point, options).await?;
    let chosen = select_objects(point, options, &verified)?;
    let identity = cluster_identity::check(point, options, &api, &chosen).await?;
    // For an unidentified cluster, assume the case in which each step changes less.
    let is_other = !identity.is_same;
    let moves = NamespaceMapper::find(&api, &options.namespaces, identity.is_other).await?;
    let kinds = ServedKinds::discover(&api).await?;
    let mut adapter = ObjectAdapter::new(point, options, &api, &kinds, &moves).await?;
    let mut objects = read(point, options, chosen, &verified, &mut adapter, is_other).await?;
    if objects.iter().all(|object| object.for_others) {
        return Err(KubeRestoreError::NothingMatches);
    }
    moves.check(point, &objects)?;
    let (claims, omitted) =
        ReleaseCompanions::of(options, &kinds, &objects).select(point, options, &objects);
    objects.extend(read(point, options, claims, &[], &mut adapter, is_other).await?);
    let volumes = volumes::required_volumes(point, options, &objects);
    objects.extend(read(point, options, volumes, &[], &mut adapter, is_other).await?);
    let of_snapshots = volume_snapshots::required_contents(point, options, &objects).await?;
    objects.extend(read(point, options, of_snapshots, &[], &mut adapter, is_other).await?);
    let needed = dependencies::cluster_dependencies(point, options, &objects);
    objects.extend(read(point, options, needed, &[], &mut adapter, is_other).await?);
    objects.sort_by(|a, b| (&a.name, a.for_others).cmp(&(&b.name, b.for_others)));
    objects.dedup_by(|later, first| later.for_others && later.name == first.name);
    if let Some(pair) = objects.windows(2).find(|pair| pair[0].name == pair[1].name) {
        return Err(KubeRestoreError::Collision { path: pair[0].path.clone() });
    }
    copies::note_missing_permissions(&api, point, options, &mut objects).await?;
    namespaces::add_missing(&api, point, options, &mut objects).await?;
    let key_secret =
        agent_secrets::add_key_secret(identity.uid.as_deref(), point, options, &mut objects)
            .await?;
    let own_releases = SkippedReleases::mark(&api, point, options, is_other, &mut objects).await?;
    let mut warnings = helm_history::reconcile(&api, &kinds, point, options, &mut objects).await;
    let chosen: HashSet<KindName> = objects.iter().map(|object| object.name.kind.clone()).collect();
    objects.retain(|object| {
        let defined = definition(object).filter(|_| object.for_others);
        defined.is_none_or(|kind| chosen.contains(&kind))
    });
    let defined = defined(&objects);
    let as_content = status::kinds_with_inline_status(&objects);
    for object in &mut objects {
        match served(&kinds, object) {
            Some(kind) => object.set_kind(kind),
            None if defined.contains(&object.name.kind) => {
                object.drop_status_of_copy(as_content.contains(&object.name.kind));
                (object.action, object.reason) =
                    (RestoreAction::Create, "its CRD is restored first".to_owned());
            }
            None => {
                object.action = RestoreAction::Refused;
                object.reason = match kinds.is_unavailable(&object.name.kind.group) {
                    true => "the API server for its group is not responding".to_owned(),
                    false => format!(
                        "the cluster does not serve {}, and the restore includes no CRD for it",
                        object.name.kind
                    ),
                };
            }
        }
    }
    tokens::remove_invalid_tokens(&api, &kinds, &mut objects).await;
    let classes = volumes::storage_classes::adapt(&api, options, &mut objects).await;
    volumes::free_claims(&api, &kinds, &mut objects).await;
    let left = volume_snapshots::plan_snapshots(&api, &kinds, &mut objects).await;
    let items = point.manifest().items.iter();
    let pods = items.filter(|item| item.key.path.starts_with(b"core/Pod/"));
    let pods = pods.filter_map(|item| ObjectName::parse(&item.key.path));
    let pods: HashSet<ObjectName> =
        pods.map(|name| decide::mapped(&name, &options.namespaces)).collect();
    let mut looks = compare::observe(&api, &objects).await;
    server_defaults::ignore_new_defaults(
        &api,
        &kinds,
        &mut objects,
        &mut looks,
        options.on_conflict,
    )
    .await;
    let mut failures = looks.iter().filter_map(|look| look.as_ref().err());
    if let Some(failure) = failures.find(|failure| failure.is_connection_failure()) {
        return Err(failure.clone().into());
    }
    for (object, look) in objects.iter_mut().zip(looks) {
        let look = look
            .map(|seen| bound_volumes::keep_live_settings(object, seen, &options.choice.include));
        let Some(kind) = &object.kind else { continue };
        let seen = match look {
            Ok(seen) => seen,
            Err(failure) => {
                object.action = RestoreAction::Refused;
                object.reason =
                    format!("cannot read the existing object: {}", describe_failure(&failure));
                continue;
            }
        };
        let ObjectObservation { found, live, uid, owner_uids, is_released, lacks_status, .. } =
            seen;
        (object.uid, object.owner_uids, object.is_released) = (uid, owner_uids, is_released);
        (object.lacks_status, object.is_owned_by_restore) =
            (lacks_status, seen.is_owned_by_restore);
        let (action, reason) = decide(found, options.on_conflict);
        (object.action, object.reason) = (action, reason.to_owned());
        if !seen.waits_for.is_empty() {
            object.reason = format!("{reason} ({})", seen.waits_for.join("; "));
        }
        if found != LiveObjectState::Same && kind.is_view() {
            object.action = RestoreAction::Skip;
            object.reason = "objects of this kind are read-only views".to_owned();
        } else if found != LiveObjectState::Same
            && !(kind.supports("create") && kind.supports("patch"))
        {
            object.action = RestoreAction::Refused;
            object.reason =
                "the API server does not allow creating or patching this kind".to_owned();
        }
        if let Some(live) = &live {
            let fields = live.differing_fields(object);
            if seen.is_unfinished && object.is_partially_created(live) {
                (object.action, object.is_unfinished) = (RestoreAction::Create, true);
                object.reason = "an interrupted restore created it".to_owned();
            }
            object.reason = format!("{}: {}", object.reason, fields.join(", "));
            if object.action == RestoreAction::Overwrite
                && !is_released
                && let Some(claim) = object.displaced_claim(live)
            {
                object.action = RestoreAction::Refused;
                object.reason =
                    format!("it is now bound to the PVC {claim}, which would lose its volume");
            }
        }
        if let Some(live) = &live
            && object.for_others
            && is_released
            && object.displaced_claim(live).is_none()
        {
            // The volume is only a dependency, so keep its live content and only free it for its
            // PVC.
            (object.action, object.bytes) =
                (RestoreAction::Unchanged, Arc::new(live.bytes.clone()));
        }
        object.live = live;
        let is_wanted = matches!(object.action, RestoreAction::Create | RestoreAction::Overwrite)
            || object.action == RestoreAction::Conflict;
        let cause = match options.choice.include.is_empty() && is_wanted {
            true if is_other && decide::is_cluster_specific(&object.name) => {
                "it configures the original cluster"
            }
            true if object
                .owners
                .iter()
                .any(|owner| decide::is_pod(owner) && !pods.contains(owner)) =>
            {
                "it is owned by a pod, and a replacement pod recreates it"
            }
            true if generated::is_recycler_pod(&object.name) => {
                "it is a volume recycler pod, which Kubernetes creates"
            }
            _ => continue,
        };
        object.skip(cause);
    }
    volume_snapshots::skip_unrestorable(&mut objects, &left, !options.choice.include.is_empty());
    finished_runs::skip_finished(&mut objects, &as_content, &options.choice.include);
    neuvector_secret::skip_if_in_use(&api, &mut objects, &options.choice.include).await;
    own_releases.skip(&mut objects);
    terminating_objects::skip_terminating(&mut objects, !options.choice.include.is_empty());
    if options.choice.include.is_empty() {
        bound_volumes::skip_unclaimed(point, options, &mut objects, &pods).await?;
        own_permissions::skip_self_revoking(&api, &kinds, &mut objects).await;
    }
    agent_secrets::skip_agent_secrets(&mut objects);
    agent_secrets::report_missing_key_secret(&mut objects, key_secret.as_ref());
    adapt::finish(&mut objects, options);
    warnings.extend(classes.warnings(&objects, options));
    let is_as_kept = |object: &&PlannedObject| {
        object.for_others && object.action == RestoreAction::Unchanged && object.name.kind.is_crd()
    };
    let left_out = unselected_objects(point, options, &objects);
    let definitions = objects.iter().filter(is_as_kept).map(|object| object.name.clone()).collect();
    warnings.extend(omitted.into_iter().chain(helm_release::rebound_claims(&objects)));
    let unavailable =
        objects.iter().filter(|it| it.for_others && it.action == RestoreAction::Refused);
    let unavailable =
        grouped_warnings(unavailable.map(|it| (it.path.as_str(), it.reason.as_str())));
    warnings.extend(unavailable.iter().map(|text| format!("dependencies not restored: {text}")));
    // Drop dependencies that already exist, except a volume that is still reserved for a deleted
    // PVC.
    let claimed = volumes::claimed(&objects);
    objects.retain(|object| {
        let is_waiting = object.is_released && object.action == RestoreAction::Unchanged;
        let is_needed =
            !object.name.kind.is("", "PersistentVolume") || claimed.contains(&object.name.name);
        !object.for_others || is_needed && (object.action == RestoreAction::Create || is_waiting)
    });
    warnings.extend(adapt::warnings(&objects, options));
    let waves = order::waves(&ordered(&objects, &kinds, &defined));
    let cluster = api.name().to_owned();
    let mut plan = KubePlan {
        objects,
        cluster,
        cluster_uid: identity.uid,
        validation: KubeValidation::default(),
        left_out,
        definitions,
        waves,
        api,
        kinds,
        key_secret,
        own_releases,
        warnings,
        deletions: Vec::new(),
        status_pauses: Vec::new(),
    };
    related_objects::add_to_plan(&mut plan, options.is_automatic).await;
    if point.keyring().is_read_only() {
        plan.set_cluster_keys(Some(point.keyring()));
    }
    Ok(plan)
}

impl PlannedObject {
    /// Sets the kind to restore as. If its version differs from the backup's, `apiVersion` is
    /// updated so that the object can match the live one.
    fn set_kind(&mut self, kind: ServedKind) {
        if kind.api_version() != self.version
            && let Ok(mut value) = serde_json::from_slice::<Value>(&self.bytes)
        {
            value["apiVersion"] = kind.api_version().into();
            self.bytes = Arc::new(normalize::encode(&value));
        }
        self.drop_status_of_copy(kind.may_have_status_as_content());
        self.bytes = status::with_inline_status(&kind, self);
        self.kind = Some(kind);
    }

    /// Drops a copy's status, unless it is an ordinary field or prevents a finished run from
    /// starting again.
    fn drop_status_of_copy(&mut self, is_content: bool) {
        if self.is_copy() && !is_content && !self.is_finished_run() {
            self.status = None;
        }
    }

    fn is_partially_created(&self, live: &LiveObject) -> bool {
        let wanted = serde_json::from_slice(&self.bytes).unwrap_or_default();
        admission::is_partial_form_of(&self.name.kind, &live.value(), &wanted)
    }

    fn displaced_claim(&self, live: &LiveObject) -> Option<String> {
        let wanted = serde_json::from_slice(&self.bytes).ok()?;
        assigned_fields::displaced_claim(&self.name.kind, &live.value(), &wanted)
    }
}

fn ordered(
    objects: &[PlannedObject],
    kinds: &ServedKinds,
    defined: &HashSet<KindName>,
) -> Vec<OrderingInput> {
    let ordered = |object: &PlannedObject| {
        let kind = &object.name.kind;
        let custom = defined.contains(kind) || kinds.get(kind).is_none() || kind.is_extension();
        OrderingInput {
            name: object.name.clone(),
            phase: order::phase(kind, custom),
            order: object.adapted.order,
            owners: if object.adapted.before_owners { Vec::new() } else { object.owners.clone() },
        }
    };
    objects.iter().map(ordered).collect()
}

/// Returns the backup's objects that are not among `objects`. The list is empty if objects were
/// selected by name.
fn unselected_objects(
    point: &OpenedPoint,
    options: &KubeOptions,
    objects: &[PlannedObject],
) -> Vec<ObjectName> {
    if options.choice.selects_everything() || !options.choice.include.is_empty() {
        return Vec::new();
    }
    let items = point.manifest().items.iter().filter(|item| item.kind == ItemKind::Object);
    let of_source = |item: &&Item| options.choice.matches_source(item);
    let names = items.filter(of_source).filter_map(|item| ObjectName::parse(&item.key.path));
    let names = names
        .filter(|name| !is_ipam_kind(&name.kind) && !name.kind.is("apps", "ControllerRevision"));
    let names = names.map(|name| decide::mapped(&name, &options.namespaces));
    names.filter(|name| objects.binary_search_by(|o| o.name.cmp(name)).is_err()).collect()
}

/// Returns the kinds that the CRDs among the objects define.
fn defined(objects: &[PlannedObject]) -> HashSet<KindName> {
    objects.iter().filter_map(definition).collect()
}

/// Returns the selected items, their namespaces and the CRDs of their API groups.
fn select_objects(
    point: &OpenedPoint,
    options: &KubeOptions,
    verified: &[VerifiedStoreSecret],
) -> Result<Vec<SelectedObject>, KubeRestoreError> {
    let selection = options.choice.selection();
    let (mut chosen, mut namespaces, mut definitions) = (Vec::new(), Vec::new(), Vec::new());
    for (index, item) in point.manifest().items.iter().enumerate() {
        let of_source = options.choice.matches_source(item);
        if item.kind != ItemKind::Object || !of_source {
            continue;
        }
        let name =
            ObjectName::parse(&item.key.path).ok_or(KubeRestoreError::NotAnObject { index })?;
        // These kinds are restored only if `--include` selects them.
        let is_book = is_ipam_kind(&name.kind) && options.choice.include.is_empty();
        if !is_book && selection.chooses(&item.key.path) && options.choice.matches_name(item) {
            chosen.push(SelectedObject { place: index, name, for_others: false });
        } else if name.kind.is("", "Namespace") && !options.choice.exclude.matches(&item.key.path) {
            namespaces.push(SelectedObject { place: index, name, for_others: true });
        } else if name.kind.is_crd() && !options.choice.exclude.matches(&item.key.path) {
            definitions.push(SelectedObject { place: index, name, for_others: true });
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
    point: &OpenedPoint,
    options: &KubeOptions,
    chosen: Vec<SelectedObject>,
    verified: &[VerifiedStoreSecret],
    adapter: &mut ObjectAdapter<'_>,
    is_other: bool,
) -> Result<Vec<PlannedObject>, KubeRestoreError> {
    let places: Vec<usize> = chosen.iter().map(|chosen| chosen.place).collect();
    let mut contents = contents(point, &places).await?;
    let mut objects = Vec::with_capacity(chosen.len());
    for SelectedObject { place: index, name, mut for_others } in chosen {
        let mut bytes = contents.remove(&index).unwrap_or_default();
        let is_corrected =
            verified.iter().any(|secret| secret.correct(point, (index, &name), &mut bytes));
        let mut value: Value =
            serde_json::from_slice(&bytes).map_err(|_| KubeRestoreError::NotAnObject { index })?;
        if !for_others && !options.choice.matches_content(&bytes) {
            // The objects that do match may still need it.
            for_others = name.kind.is("", "Namespace") || name.kind.is_crd();
            if !for_others {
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
        let is_with_status = status != operator_rules::essential_status(&name.kind, &value)
            && !rollout::is_recorded(&value);
        let needs_status =
            name.kind.is_extension() || finished_runs::is_finished(&name.kind, &value);
        let managers = managed_fields::take(&mut value).map(Arc::new);
        let was_ending = terminating::deletion_timestamp(&value).is_some();
        normalize::normalize(&name.kind, &mut value, false);
        let original = name;
        let source = &point.manifest().items[index].key.source;
        let (adapted, name, left_behind) =
            adapter.adapt(source, &original, &mut value, &mut status).await?;
        let status =
            status.filter(|_| needs_status).map(|status| Arc::new(normalize::encode(&status)));
        let mut remark = "";
        if is_corrected {
            remark = "restored with the keys that decrypt the backup's NeuVector configuration, \
                      because the live Secret had been replaced or deleted";
        }
        if for_others && original.kind.is("", "PersistentVolume") {
            remark = "recreated for its PVC; its data is available only if the disk still exists";
        }
        if is_other && assigned_fields::retain_data(&original.kind, &mut value) {
            remark = "its policy is set to Retain, because the original cluster may still use the storage";
        }
        let copied_from = (name != original).then(|| original.namespace.unwrap_or(original.name));
        if copied_from.is_some() {
            assigned_fields::clear_assigned(&name.kind, &mut value);
        }
        let content = &point.manifest().items[index].content;
        objects.push(PlannedObject {
            path: name.to_string(),
            action: RestoreAction::Create,
            reason: String::new(),
            version: value["apiVersion"].as_str().unwrap_or_default().to_owned(),
            owners: order::owners(&name, &value),
            status,
            copied_from,
            lacks_status: false,
            is_with_status,
            managers,
            is_owned_by_restore: false,
            is_unfinished: false,
            name,
            bytes: Arc::new(normalize::encode(&value)),
            kind: None,
            with_defaults: None,
            live: None,
            uid: None,
            owner_uids: Vec::new(),
            is_released: false,
            remark,
            left_behind,
            for_others,
            key: is_corrected
                || content
                    .iter()
                    .any(|piece| matches!(piece, Piece::Blob { location: BlobLocation::Key, .. })),
            was_ending,
            left_out: None,
            needs_new_token: false,
            snapshot_handle,
            adapted,
        });
    }
    // Drop namespaces whose objects were all excluded by the label selector.
    let chosen = objects.iter().filter(|object| !object.for_others);
    let needed: HashSet<String> = chosen.filter_map(|o| o.name.namespace.clone()).collect();
    let is_needed =
        |name: &ObjectName| !name.kind.is("", "Namespace") || needed.contains(&name.name);
    objects.retain(|object| !object.for_others || is_needed(&object.name));
    Ok(objects)
}
