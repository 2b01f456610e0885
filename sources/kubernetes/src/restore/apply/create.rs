//! Creates objects that do not exist.
//!
//! Some validation rules and defaults apply only on creation, so an object that reached its state
//! through updates may be rejected or altered when created in one step. Such an object is created
//! and then updated.

use std::borrow::Cow;

use ::kube::api::{PatchParams, PostParams, Request, ValidationDirective};
use http::header::ACCEPT;
use serde_json::Value;

use super::rejections::is_quota_held_by_predecessor;
use super::writer::{KubeObjectWriter, METADATA_ONLY};
use crate::api::ApiFailure;
use crate::api::kinds::ServedKind;
use crate::objects::managed_fields::{self, UNFINISHED_MANAGER};
use crate::objects::name::KindName;
use crate::objects::normalize;
use crate::restore::plan::{LiveObject, PlannedObject};
use crate::restore::rules::{applied_configuration, assigned_fields, decide, schema_defaults};

/// The Pod field for debug containers. It can be set only through its subresource, not on creation.
const EPHEMERAL_CONTAINERS: &str = "ephemeralContainers";

impl KubeObjectWriter<'_> {
    /// Creates an object, or completes one that was created concurrently.
    pub(crate) async fn create_or_apply(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        value: &Value,
    ) -> Result<Value, ApiFailure> {
        if let Some(created) = self.create_as_manager(object, kind, value).await {
            return created;
        }
        let (made, is_whole) =
            match self.create_accepted_part(object, kind, value, self.dry_run).await {
                Err(ApiFailure::Conflict(_)) => {
                    return self.complete_concurrent(object, kind, value).await;
                }
                begun => begun?,
            };
        if self.dry_run || is_whole && !needs_full_response(&kind.name) {
            return Ok(made);
        }
        // If the update fails, the comparison reports the difference.
        Ok(self.complete(object, kind, value, made.clone()).await.unwrap_or(made))
    }

    /// Adds the restored fields to an object that was created after planning, if Kubernetes creates
    /// it in every namespace or it agrees with the backup. Any other object is left unchanged.
    async fn complete_concurrent(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        value: &Value,
    ) -> Result<Value, ApiFailure> {
        let apply = || self.apply(&object.name, kind, value, None);
        let create = async || apply().await.inspect(|made| self.api.log_created(made));
        let live = match kind.read(self.api, &object.name).await {
            // The conflict was with another object, such as a ResourceQuota's usage.
            Err(ApiFailure::NotFound) => return create().await,
            found => LiveObject::of(kind, found?),
        };
        let (now, wanted) = (live.value(), backup::json::parse(&object.bytes).unwrap_or_default());
        if decide::is_in_every_namespace(&object.name) {
            return create().await;
        }
        if live.matches(object, &object.bytes)
            || schema_defaults::is_superset(&now, &wanted)
            // It has nothing that the backup lacks, such as a bare namespace or a placeholder Secret.
            || schema_defaults::contains_fields(&wanted, &now)
        {
            return apply().await;
        }
        Err(ApiFailure::Conflict(
            "it was created with other content after the restore was planned, and was not overwritten"
                .to_owned(),
        ))
    }

    /// Creates an object with its field ownership in one request, if a single apply had created it.
    /// Returns `None` otherwise, or if the server rejects it, so that a plain create is tried.
    async fn create_as_manager(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        value: &Value,
    ) -> Option<Result<Value, ApiFailure>> {
        let managers = object
            .backup
            .managers
            .as_deref()
            .filter(|_| !self.dry_run && !object.target.is_unfinished)?;
        let (manager, mut applied) =
            applied_configuration::reconstruct(&kind.name, value, managers)?;
        // No stored object has this version, so the request cannot overwrite one that was created
        // concurrently. The server ignores the version if the object does not exist.
        applied["metadata"]["resourceVersion"] = "1".into();
        let parameters = PatchParams {
            field_validation: Some(ValidationDirective::Ignore),
            ..PatchParams::apply(manager)
        };
        let is_metadata_only = !needs_full_response(&kind.name);
        let sent = self.send_apply(&object.name, kind, &applied, &parameters, is_metadata_only);
        match sent.await.inspect(|created| self.api.log_created(created)) {
            Ok(created) if !is_metadata_only => Some(Ok(self
                .complete(object, kind, value, created.clone())
                .await
                .unwrap_or(created))),
            result @ (Ok(_) | Err(ApiFailure::OutOfReach(_))) => Some(result),
            Err(_) => None,
        }
    }

    /// Creates as much of the object as the server accepts on creation. Also returns whether that
    /// was all of it.
    async fn create_accepted_part(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        value: &Value,
        dry_run: bool,
    ) -> Result<(Value, bool), ApiFailure> {
        let mut first = Cow::Borrowed(value);
        let mut refusal = None;
        loop {
            match self.create(object, kind, &first, dry_run).await {
                Ok(made) => return Ok((made, refusal.is_none())),
                Err(ApiFailure::Invalid(message)) => {
                    let is_less =
                        remove_create_rejected_fields(&kind.name, first.to_mut(), &message);
                    // Report the first rejection, because later ones may be caused by the removed
                    // fields.
                    let refused = refusal.get_or_insert(message);
                    if !is_less {
                        return Err(ApiFailure::Invalid(refused.clone()));
                    }
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Updates a newly created object to match the backup.
    async fn complete(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        value: &Value,
        mut live: Value,
    ) -> Result<Value, ApiFailure> {
        let debugged = &value["spec"][EPHEMERAL_CONTAINERS];
        if kind.name.is("", "Pod") && live["spec"][EPHEMERAL_CONTAINERS] != *debugged {
            live["spec"][EPHEMERAL_CONTAINERS] = debugged.clone();
            let (url, operation) = (
                kind.url(object.name.namespace.as_deref()),
                kind.describe_request("update", object.name.namespace.as_deref()),
            );
            let (parameters, body) = (self.parameters(), normalize::encode(&live));
            let request = || {
                let (request, subresource) =
                    (Request::new(url.clone()), EPHEMERAL_CONTAINERS.to_lowercase());
                let name = object.name.in_url();
                request.replace_subresource(&subresource, &name, &parameters, body.to_vec())
            };
            live = self.api.write(&object.name, &operation, request).await?;
        }
        self.replace(object, kind, value, live).await
    }

    /// Checks with a dry run whether an existing object could be recreated. The server validates
    /// the object before it detects the name conflict.
    pub(crate) async fn check_recreate(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        value: &Value,
    ) -> Result<(), ApiFailure> {
        // Values assigned to the existing object become free once it is deleted.
        let mut value = value.clone();
        assigned_fields::clear_assigned(&kind.name, &mut value);
        match self.create_accepted_part(object, kind, &value, true).await {
            Ok(_) | Err(ApiFailure::Conflict(_)) => Ok(()),
            Err(ApiFailure::Invalid(message)) if is_quota_held_by_predecessor(&message) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    pub(crate) async fn create(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        value: &Value,
        dry_run: bool,
    ) -> Result<Value, ApiFailure> {
        let namespace = object.name.namespace.as_deref();
        let (url, operation) = (kind.url(namespace), kind.describe_request("create", namespace));
        let manager = match object.target.is_unfinished {
            true => UNFINISHED_MANAGER,
            false => managed_fields::creating_manager(value, object.backup.managers.as_deref()),
        };
        let parameters = PostParams { dry_run, field_manager: Some(manager.to_owned()) };
        let body = normalize::encode(value);
        let request = || {
            let mut request = Request::new(url.clone()).create(&parameters, body.to_vec())?;
            if !needs_full_response(&kind.name) {
                request.headers_mut().insert(ACCEPT, METADATA_ONLY);
            }
            Ok(request)
        };
        let created = self.api.write(&object.name, &operation, request).await?;
        if !dry_run {
            self.api.log_created(&created);
        }
        Ok(created)
    }
}

/// Returns whether to request the full object in the create response. Secrets and ConfigMaps, which
/// hold most of a cluster's bytes, are not affected by defaults.
pub(crate) fn needs_full_response(kind: &KindName) -> bool {
    !kind.is("", "Secret") && !kind.is("", "ConfigMap")
}

/// Removes the fields that the error message shows to be rejected only on creation. Returns whether
/// any were removed.
fn remove_create_rejected_fields(kind: &KindName, object: &mut Value, message: &str) -> bool {
    if is_denied(message) {
        return false;
    }
    let is_named = |key: &String| {
        let places = [format!("annotations.{key}: "), format!("annotations[{key}]: ")];
        places.iter().any(|place| message.contains(place))
    };
    let mut is_less = false;
    // This occurs while the old PriorityClass still exists or is still cached by the server.
    let itself = object["metadata"]["name"].as_str().unwrap_or_default();
    if message.contains(&format!("PriorityClass {itself} is already marked as default")) {
        is_less |= object.as_object_mut().is_some_and(|o| o.remove("globalDefault").is_some());
    }
    let annotations = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    // A Service would be open to everyone while it lacks the annotation with its source ranges.
    if let Some(annotations) = annotations.filter(|_| !kind.is("", "Service")) {
        let before = annotations.len();
        annotations.retain(|key, _| !is_named(key));
        is_less |= annotations.len() < before;
    }
    if kind.is("", "Pod") && message.contains("spec.ephemeralContainers: ") {
        let spec = object.get_mut("spec").and_then(Value::as_object_mut);
        is_less |= spec.is_some_and(|spec| spec.remove(EPHEMERAL_CONTAINERS).is_some());
    }
    is_less
}

/// Returns whether an admission webhook or policy, rather than built-in validation, rejected the
/// request.
pub(crate) fn is_denied(message: &str) -> bool {
    ["denied the request", "denied request"].iter().any(|denied| message.contains(denied))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_what_is_rejected_on_create_is_deferred() {
        let ingress = KindName::new("networking.k8s.io", "Ingress");
        let with = |annotations: Value| json!({"metadata": {"annotations": annotations}});
        let whole = with(json!({"kubernetes.io/ingress.class": "nginx", "mine": "1"}));
        let refused = "Ingress.networking.k8s.io \"site\" is invalid: annotations.kubernetes.io/ingress.class: \
                       Invalid value: \"nginx\": must match `ingressClassName` when both are specified";
        let mut first = whole.clone();
        assert!(remove_create_rejected_fields(&ingress, &mut first, refused));
        assert_eq!(first, with(json!({"mine": "1"})));
        assert!(
            !remove_create_rejected_fields(&ingress, &mut first, refused),
            "nothing is left to leave out"
        );
        assert!(!remove_create_rejected_fields(
            &KindName::new("", "Service"),
            &mut whole.clone(),
            refused
        ));
        // Admission denials are never bypassed.
        let denied = format!("admission webhook \"w\" denied the request: {refused}");
        let mut first = whole.clone();
        assert!(!remove_create_rejected_fields(&ingress, &mut first, &denied));
        assert_eq!(first, whole);
        let class = KindName::new("scheduling.k8s.io", "PriorityClass");
        let mut usual = json!({"metadata": {"name": "usual"}, "value": 1, "globalDefault": true});
        let refused = |name: &str| {
            format!(
                "priorityclasses \"usual\" is forbidden: PriorityClass {name} is already marked as default. \
                 Only one default can exist"
            )
        };
        assert!(!remove_create_rejected_fields(&class, &mut usual, &refused("other")));
        assert!(remove_create_rejected_fields(&class, &mut usual, &refused("usual")));
        assert_eq!(usual, json!({"metadata": {"name": "usual"}, "value": 1}));
        let mut pod = json!({"spec": {"containers": [], "ephemeralContainers": [{"name": "d"}]}});
        let refused =
            "Pod \"p\" is invalid: spec.ephemeralContainers: Forbidden: cannot be set on create";
        assert!(remove_create_rejected_fields(&KindName::new("", "Pod"), &mut pod, refused));
        assert_eq!(pod, json!({"spec": {"containers": []}}));
    }
}
