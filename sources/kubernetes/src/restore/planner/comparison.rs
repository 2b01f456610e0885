//! The stages of planning that compare each object with the cluster, and propose its first action.

use std::collections::HashSet;
use std::sync::Arc;

use backup::restore::{ConflictPolicy, FailureReason, RestoreAction};

use super::autoscaled;
use super::volumes::bound_volumes;
use crate::api::kinds::ServedKind;
use crate::objects::name::KindName;
use crate::objects::namespace_owner::{OWNER_ANNOTATION, owner_of};
use crate::objects::normalize;
use crate::restore::apply::compare::{self, ObjectObservation};
use crate::restore::apply::rejections::{INSTALL_KIND, classify, describe_failure};
use crate::restore::apply::{admission, server_defaults, status};
use crate::restore::plan::{ActionGround, KubePlan, PlannedObject, served};
use crate::restore::rules::assigned_fields;
use crate::restore::rules::decide::{LiveObjectState, decide};
use crate::restore::{KubeOptions, KubeRestoreError};

/// Finds each object's kind in the cluster. `defined` are the kinds whose CRDs are restored.
pub(super) fn resolve_kinds(plan: &mut KubePlan, defined: &HashSet<KindName>) {
    let as_content = status::kinds_with_inline_status(&plan.objects);
    for object in &mut plan.objects {
        let name = object.name.kind.clone();
        if let Some(kind) = served(&plan.kinds, object) {
            object.set_kind(kind);
        } else if defined.contains(&name) {
            object.drop_status_of_copy(as_content.contains(&name));
            let reason = "its CRD is restored first";
            object.propose(ActionGround::Comparison, RestoreAction::Create, reason);
        } else if plan.kinds.is_unavailable(&name.group) {
            let step = "repair the aggregated API server that provides the kind";
            object.refuse(
                FailureReason::Blocked.with_step(step),
                "the API server for its group is not responding",
            );
        } else {
            object.refuse(
                FailureReason::MissingDependency.with_step(INSTALL_KIND),
                format!(
                    "the cluster does not serve {name}, and the restore includes no CRD for it"
                ),
            );
        }
    }
}

/// Reads the live objects, and compares them with the planned ones.
pub(super) async fn compare(
    plan: &mut KubePlan,
    options: &KubeOptions,
) -> Result<(), KubeRestoreError> {
    let mut looks = compare::observe(&plan.api, &plan.objects).await;
    autoscaled::keep_replicas(plan, &mut looks, options).await;
    let KubePlan { api, kinds, objects, .. } = plan;
    server_defaults::ignore_new_defaults(api, kinds, objects, &mut looks, options.on_conflict)
        .await;
    let mut failures = looks.iter().filter_map(|look| look.as_ref().err());
    if let Some(failure) = failures.find(|failure| failure.is_connection_failure()) {
        return Err(failure.clone().into());
    }
    for (object, look) in objects.iter_mut().zip(looks) {
        match look {
            Ok(seen) => {
                let seen = bound_volumes::keep_live_settings(object, seen, &options.choice.include);
                object.compare_with(seen, options.on_conflict);
            }
            Err(failure) => object.refuse(
                classify(&failure),
                format!("cannot read the existing object: {}", describe_failure(&failure)),
            ),
        }
    }
    refuse_reassigned_namespaces(objects);
    Ok(())
}

/// Keeps a team's objects, and with its annotation its backups, from the next owner of its namespace.
fn refuse_reassigned_namespaces(objects: &mut [PlannedObject]) {
    let is_namespace = |it: &PlannedObject| it.name.kind.is("", "Namespace");
    let reassigned = objects.iter().filter(|it| is_namespace(it)).filter_map(|it| {
        let (now, then) = (it.target.live.as_ref()?.value(), it.value());
        (owner_of(&now)? != owner_of(&then)?).then(|| it.name.name.clone())
    });
    let reassigned: HashSet<String> = reassigned.collect();
    for object in objects {
        let own_name = is_namespace(object).then_some(&object.name.name);
        let namespace = object.name.namespace.as_ref().or(own_name);
        // A copy into another team's namespace is intended, but must not replace its owner.
        let is_guarded = own_name.is_some() || !object.is_copy();
        if let Some(name) = namespace.and_then(|it| reassigned.get(it)).filter(|_| is_guarded) {
            let step = format!(
                "if the namespace's new users may have the earlier owner's data, run \
                 `kubectl annotate namespace {name} {OWNER_ANNOTATION}-`"
            );
            object.refuse(
                FailureReason::Blocked.with_step(step),
                "the namespace now has another owner",
            );
        }
    }
}

impl PlannedObject {
    fn compare_with(&mut self, seen: ObjectObservation, policy: ConflictPolicy) {
        let Some(kind) = &self.kind else { return };
        let is_view = kind.is_view();
        let is_writable = kind.supports("create") && kind.supports("patch");
        // While a CRD is terminating, its kind is served with only the verbs that read and delete.
        let is_ending = kind.name.is_extension() && kind.supports("deletecollection");
        (self.target.uid, self.target.owner_uids) = (seen.uid, seen.owner_uids);
        self.target.is_released = seen.is_released;
        self.target.is_terminating = seen.found == LiveObjectState::Ending;
        self.target.lacks_status = seen.lacks_status;
        self.target.is_paused = seen.is_paused;
        self.target.is_owned_by_restore = seen.is_owned_by_restore;
        let detail = match &seen.live {
            Some(live) => format!(": {}", live.differing_fields(self).join(", ")),
            None if seen.waits_for.is_empty() => String::new(),
            None => format!(" ({})", seen.waits_for.join("; ")),
        };
        let (action, reason) = decide(seen.found, policy);
        self.propose(ActionGround::Comparison, action, format!("{reason}{detail}"));
        self.refusal =
            (seen.found == LiveObjectState::Ending).then(|| FailureReason::Terminating.into());
        if seen.found != LiveObjectState::Same && is_view {
            let reason = format!("objects of this kind are read-only views{detail}");
            self.propose(ActionGround::Obstacle, RestoreAction::Skip, reason);
        } else if !is_writable && is_ending {
            self.refuse(FailureReason::Terminating, format!("its CRD is being deleted{detail}"));
        } else if !is_writable {
            let reason = "the API server does not allow creating or patching this kind";
            self.refuse(FailureReason::Unrestorable, format!("{reason}{detail}"));
        }
        let Some(live) = seen.live else { return };
        let (now, wanted) = (live.value(), self.value());
        if seen.is_unfinished && admission::is_partial_form_of(&self.name.kind, &now, &wanted) {
            let reason = format!("an interrupted restore created it{detail}");
            self.target.is_unfinished =
                self.propose(ActionGround::Completion, RestoreAction::Create, reason);
        }
        if let Some(claim) = assigned_fields::displaced_claim(&self.name.kind, &now, &wanted)
            && self.action == RestoreAction::Overwrite
        {
            let reason = format!("it is now bound to the PVC {claim}, which would lose its volume");
            self.refuse(FailureReason::Unrestorable, reason);
        }
        self.target.live = Some(live);
    }

    /// Sets the kind to restore as. If its version differs from the backup's, `apiVersion` is
    /// updated so that the object can match the live one.
    fn set_kind(&mut self, kind: ServedKind) {
        if kind.api_version() != self.version
            && let Ok(mut value) = backup::json::parse(&self.bytes)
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
            self.backup.status = None;
        }
    }
}
