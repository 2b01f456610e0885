//! Plans a Kubernetes restore, object by object, before anything is changed (invariant P1).
//!
//! Each stage proposes actions, and [`PlannedObject::propose`] ranks them. The caller then passes
//! the plan to the last stage, [`super::consequences`].

pub(crate) mod adapt;
pub(crate) mod agent_secrets;
mod autoscaled;
mod cluster_identity;
mod comparison;
pub(crate) mod copies;
pub(crate) mod dependencies;
mod finished_runs;
mod helm_history;
mod helm_release;
mod idle_autoscalers;
mod namespaces;
mod neuvector_secret;
pub(crate) mod own_permissions;
pub(crate) mod own_releases;
mod patch_schemas;
mod rollouts;
pub(crate) mod selection;
pub(crate) mod terminating_objects;
mod vault_keys;
pub(crate) mod volumes;

use std::collections::HashSet;

use backup::opened::OpenedBackup;
use backup::restore::RestoreAction;

use self::cluster_identity::ClusterIdentity;
use self::neuvector_secret::VerifiedStoreSecret;
use self::volumes::volume_snapshots::{self, SkippedSnapshots};
use self::volumes::{bound_volumes, storage_classes};
use super::apply::status;
use super::apply::validation::grouped_warnings;
use super::plan::{ActionGround, KubePlan, PlannedObject, SkippedReleases, definition};
use super::{KubeOptions, KubeRestoreError, RestoreCaller, tokens};
use crate::api::KubeApi;
use crate::api::kinds::ServedKinds;
use crate::objects::generated;
use crate::objects::name::{KindName, ObjectName};
use crate::restore::rules::decide;
use crate::restore::rules::order::{self, OrderingInput};

/// Inspects the cluster and plans an action for every selected object. Changes nothing. Conflicts
/// are recorded in the plan.
pub(super) async fn plan(
    backup: &OpenedBackup,
    options: &KubeOptions,
) -> Result<KubePlan, KubeRestoreError> {
    let is_user = options.caller == RestoreCaller::User;
    let own = KubeApi::connect_as(&options.connection, is_user).await?.adaptive();
    let api = match &options.caller {
        RestoreCaller::Team { account } => {
            KubeApi::impersonate(&options.connection, account).await?.adaptive()
        }
        RestoreCaller::User | RestoreCaller::Agent => own.clone(),
    };
    let verified = VerifiedStoreSecret::selected(backup, options).await?;
    let chosen = selection::select_objects(backup, options, &verified)?;
    let identity = cluster_identity::check(backup, options, &api, &chosen).await?;
    let kinds = ServedKinds::discover(&api).await?;
    let mut plan = KubePlan::new(api, kinds, identity.uid.clone());
    plan.is_other_cluster = identity.is_other;
    (plan.is_for_team, plan.observer) = (options.is_for_team(), own.clone());

    // Determine the objects.
    let added = selection::load(&mut plan, backup, options, (chosen, &verified), &identity).await?;
    add_implied_objects(&mut plan, backup, options, &identity).await?;
    let defined: HashSet<KindName> = plan.objects.iter().filter_map(definition).collect();
    comparison::resolve_kinds(&mut plan, &defined);

    // Adapt their content to the cluster.
    let KubePlan { api, kinds, objects, .. } = &mut plan;
    tokens::remove_invalid_tokens(api, kinds, objects).await;
    let classes = storage_classes::adapt(api, options, objects).await;
    // An impersonated account cannot read volumes.
    let mut live_volumes = volumes::free_claims(&own, kinds, objects).await;
    if identity.is_same && !options.is_undo() {
        bound_volumes::skip_erased(&mut plan, options, &mut live_volumes).await;
    }
    let KubePlan { api, kinds, objects, .. } = &mut plan;
    let lost = volumes::workload_claims::keep_rescuable(objects, &added.used, &live_volumes);
    let snapshots = volume_snapshots::plan_snapshots(api, kinds, objects).await;

    // Decide their actions, and their order.
    comparison::compare(&mut plan, options).await?;
    apply_guards(&mut plan, backup, options, &identity, &snapshots).await?;
    volumes::rescue::plan(&mut plan, (&own, options), live_volumes, added.siblings).await;
    let released = volumes::released_volumes::warning(&plan, options).await;
    plan.warnings.extend(lost.into_iter().chain(released));
    plan.warnings.extend(classes.warnings(&plan.objects, options));
    drop_unneeded_dependencies(&mut plan);
    plan.warnings.extend(adapt::warnings(&plan.objects, options));
    plan.warnings.extend(helm_history::shared_objects(&plan.objects));
    plan.warnings.extend(selection::blank_warning(&plan.objects, options));
    idle_autoscalers::find(&mut plan, backup, options).await?;
    plan.waves = order::waves(&ordered(&plan.objects, &plan.kinds, &defined));
    if backup.keyring().is_read_only() {
        plan.set_cluster_keys(Some(backup.keyring()));
    }
    Ok(plan)
}

/// Adds the objects that the backup lacks: namespaces, the cluster key and Helm revisions.
async fn add_implied_objects(
    plan: &mut KubePlan,
    backup: &OpenedBackup,
    options: &KubeOptions,
    identity: &ClusterIdentity,
) -> Result<(), KubeRestoreError> {
    let KubePlan { api, kinds, objects, .. } = plan;
    copies::note_missing_permissions(api, backup, options, objects).await?;
    namespaces::add_missing(api, backup, options, objects).await?;
    plan.key_secret =
        agent_secrets::add_key_secret(identity.uid.as_deref(), backup, options, objects).await?;
    plan.own_releases =
        SkippedReleases::mark(api, backup, options, !identity.is_same, objects).await?;
    plan.release_warnings = helm_history::reconcile(api, kinds, backup, options, objects).await;
    let chosen: HashSet<KindName> = objects.iter().map(|object| object.name.kind.clone()).collect();
    objects.retain(|object| {
        let defined = definition(object).filter(|_| object.is_dependency);
        defined.is_none_or(|kind| chosen.contains(&kind))
    });
    Ok(())
}

/// Skips the objects whose restore would do harm.
async fn apply_guards(
    plan: &mut KubePlan,
    backup: &OpenedBackup,
    options: &KubeOptions,
    identity: &ClusterIdentity,
    snapshots: &SkippedSnapshots,
) -> Result<(), KubeRestoreError> {
    let KubePlan { api, kinds, objects, own_releases, key_secret, warnings, .. } = plan;
    let include = &options.choice.include;
    let items = backup.manifest().items.iter();
    let pods = items.filter(|item| item.key.path.starts_with(b"core/Pod/"));
    let pods = pods.filter_map(|item| ObjectName::parse(&item.key.path));
    let pods: HashSet<ObjectName> =
        pods.map(|name| decide::mapped(&name, &options.namespaces)).collect();
    if include.is_empty() {
        skip_cluster_managed(objects, &pods, identity);
        own_permissions::skip_self_revoking(api, kinds, objects).await;
    }
    for object in objects.iter_mut().filter(|it| generated::is_published(&it.name)) {
        object.exclude(Some("the cluster publishes it, and would replace it"));
    }
    volume_snapshots::skip_unrestorable(objects, snapshots, !include.is_empty());
    let as_content = status::kinds_with_inline_status(objects);
    finished_runs::skip_finished(objects, &as_content, include);
    neuvector_secret::skip_if_in_use(api, objects).await;
    if !backup.is_safety_file() {
        vault_keys::keep_live_keys(objects, include);
    }
    own_releases.skip(objects);
    terminating_objects::skip_terminating(objects, !include.is_empty());
    agent_secrets::skip_agent_secrets(objects);
    // The remaining steps depend on the actions of other objects.
    let pair =
        |it: &PlannedObject| Some([bound_volumes::next_claim(it, options)?, it.name.clone()]);
    let names: HashSet<ObjectName> = objects.iter().filter_map(pair).flatten().collect();
    let then = selection::read_backed_up(backup, options, |name| names.contains(name)).await?;
    warnings.extend(bound_volumes::skip_released(
        (backup, &then),
        options,
        objects,
        identity.is_same,
    ));
    if include.is_empty() {
        bound_volumes::skip_unclaimed(backup, options, objects, &pods).await?;
    }
    agent_secrets::report_missing_key_secret(objects, key_secret.as_ref());
    adapt::finish(objects, options);
    Ok(())
}

/// Skips the objects that belong to another cluster, or that Kubernetes creates. `pods` are the
/// Pods in the backup.
fn skip_cluster_managed(
    objects: &mut [PlannedObject],
    pods: &HashSet<ObjectName>,
    identity: &ClusterIdentity,
) {
    let is_wanted = |it: &&mut PlannedObject| {
        it.kind.is_some() && (it.action.writes() || it.action == RestoreAction::Conflict)
    };
    for object in objects.iter_mut().filter(is_wanted) {
        let reason = if !identity.is_same && decide::is_cluster_specific(&object.name) {
            "it configures the original cluster"
        } else if object.backup.owners.iter().any(|it| decide::is_pod(it) && !pods.contains(it)) {
            "it is owned by a pod, and a replacement pod recreates it"
        } else if generated::is_recycler_pod(&object.name) {
            "it is a volume recycler pod, which Kubernetes creates"
        } else {
            continue;
        };
        object.skip(ActionGround::Omission, reason);
    }
}

/// Drops the dependencies that already exist, except a PVC that lacks its volume and a terminating
/// namespace, and warns of those that cannot be restored.
fn drop_unneeded_dependencies(plan: &mut KubePlan) {
    let KubePlan { objects, warnings, volumes: rescue, .. } = plan;
    let dependencies =
        |action| objects.iter().filter(move |it| it.is_dependency && it.action == action);
    let definitions = dependencies(RestoreAction::Unchanged).filter(|it| it.name.kind.is_crd());
    plan.definitions = definitions.map(|object| object.name.clone()).collect();

    let is_problem = |it: &PlannedObject| match decide::is_claim(&it.name) {
        true => {
            it.target.is_terminating
                || matches!(it.ground, ActionGround::Completion | ActionGround::Obstacle)
        }
        false => it.target.is_terminating && it.name.kind.is("", "Namespace"),
    };
    let refused = dependencies(RestoreAction::Refused).filter(|it| !is_problem(it));
    let refused = grouped_warnings(refused.map(|it| (it.path.as_str(), it.reason.as_str())));
    warnings.extend(refused.iter().map(|text| format!("dependencies not restored: {text}")));
    let claimed = volumes::claimed(objects);
    let attached: HashSet<_> =
        rescue.steps.values().filter(|it| it.attaches).map(|it| &it.claim).collect();
    objects.retain(|object| {
        let is_needed =
            !object.name.kind.is("", "PersistentVolume") || claimed.contains(&object.name.name);
        !object.is_dependency
            || object.action == RestoreAction::Unchanged && attached.contains(&object.name)
            || is_needed && (object.action == RestoreAction::Create || is_problem(object))
    });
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
            owners: if object.adapted.before_owners {
                Vec::new()
            } else {
                object.backup.owners.clone()
            },
        }
    };
    objects.iter().map(ordered).collect()
}
