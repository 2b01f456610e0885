//! Restores custom resources that predate their CRD's validation rules.
//!
//! The server keeps such objects but rejects creating them, so the CRD's schema is removed
//! temporarily and then put back. A CRD that differs from the backup is never modified, because it
//! could not be repaired after an interruption.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ::kube::api::{PostParams, Request};
use backup::restore::{ItemOutcome, RestoreAction};
use serde_json::{Value, json};

use super::create::is_denied;
use super::{ObjectResult, PlanExecutor};
use crate::api::ApiFailure;
use crate::api::kinds::ServedKind;
use crate::objects::managed_fields::UNFINISHED_MANAGER;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::normalize;
use crate::restore::plan::served;

/// Timeout for a schema change to take effect, which normally takes a second or two.
const SCHEMA_DEADLINE: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn crd_object_name(name: String) -> ObjectName {
    let kind = KindName::new("apiextensions.k8s.io", "CustomResourceDefinition");
    ObjectName { kind, namespace: None, name }
}

/// Replaces a CRD's schemas with one that accepts anything. Returns whether the CRD changed.
pub(crate) fn remove_validation(definition: &mut Value) -> bool {
    let before = definition.clone();
    let versions = definition["spec"]["versions"].as_array_mut();
    for version in versions.into_iter().flatten().filter_map(Value::as_object_mut) {
        let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        version.insert("schema".to_owned(), json!({ "openAPIV3Schema": schema }));
        // Selectable fields must be declared in the schema.
        version.remove("selectableFields");
    }
    before != *definition
}

impl PlanExecutor<'_> {
    /// Creates the objects that were rejected only by their CRD's validation.
    pub(crate) async fn create_schema_violating(&self, done: &mut BTreeMap<usize, ObjectResult>) {
        let mut refused: BTreeMap<ObjectName, (ServedKind, Vec<usize>)> = BTreeMap::new();
        for (place, result) in done.iter() {
            let object = &self.plan.objects[*place];
            let is_by_rules = result.outcome == ItemOutcome::Failed
                && object.action == RestoreAction::Create
                && object.name.kind.is_extension()
                && is_schema_rejection(&result.note);
            let kind = served(&*self.kinds.read().await, object).filter(|_| is_by_rules);
            let Some(kind) = kind else { continue };
            let name = crd_object_name(format!("{}.{}", kind.plural, kind.name.group));
            refused.entry(name).or_insert_with(|| (kind, Vec::new())).1.push(*place);
        }
        for (name, (kind, places)) in refused {
            let planned = self.plan.index_of(&name);
            let result = planned.and_then(|place| done.get(&place));
            let is_as_kept = self.plan.definitions.contains(&name)
                || result.is_some_and(|result| {
                    !result.outcome.is_bad() && result.outcome != ItemOutcome::Skipped
                });
            let tried = match is_as_kept {
                true if self.dry_run => {
                    let note = format!(
                        "it predates a validation rule, so the schema of {name} is removed for a few \
                         seconds"
                    );
                    for place in &places {
                        self.predict_new_uid(&self.plan.objects[*place].name).await;
                        done.insert(*place, ObjectResult::new(ItemOutcome::Created, note.clone()));
                    }
                    Ok(())
                }
                true => self.create_without_validation(&name, &kind, &places, done).await,
                false => {
                    let reason = "it predates a validation rule of its CRD, and the CRD differs from the backup";
                    Err(reason.to_owned())
                }
            };
            if let Err(reason) = tried {
                for place in places {
                    if let Some(result) = done.get_mut(&place) {
                        result.lacks.push(reason.clone());
                    }
                }
            }
        }
    }

    async fn create_without_validation(
        &self,
        name: &ObjectName,
        kind: &ServedKind,
        places: &[usize],
        done: &mut BTreeMap<usize, ObjectResult>,
    ) -> Result<(), String> {
        let definitions = self.kinds.read().await.get(&name.kind).cloned();
        let definitions = definitions.ok_or("the cluster does not serve CRDs")?;
        let describe = |failure: ApiFailure| format!("cannot access its CRD: {failure}");
        let live = definitions.read(self.api, name).await.map_err(describe)?;
        let mut loose = live.clone();
        remove_validation(&mut loose);
        self.replace_crd(&definitions, name, &loose).await.map_err(describe)?;
        let begun = Instant::now();
        for place in places {
            let object = &self.plan.objects[*place];
            let result = loop {
                let result = self.write(object).await;
                let is_refused = result.outcome == ItemOutcome::Failed;
                if !(is_refused && is_schema_rejection(&result.note))
                    || begun.elapsed() > SCHEMA_DEADLINE
                {
                    break result;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            };
            done.insert(*place, result);
        }
        let result = self.restore_validation(&definitions, name, &live).await;
        result.map_err(|failure| {
            format!("THE VALIDATION RULES of its CRD {name} WERE REMOVED and could not be put back: {failure}; \
             restore the CRD again")
        })?;
        // Wait until the schema is enforced again, because earlier reads could differ from later
        // ones.
        let begun = Instant::now();
        if let Some(place) = places.first() {
            let object = &self.plan.objects[*place];
            let value: Value = backup::json::parse(&object.bytes).unwrap_or_default();
            while self.sender.check_recreate(object, kind, &value).await.is_ok()
                && begun.elapsed() < SCHEMA_DEADLINE
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn restore_validation(
        &self,
        definitions: &ServedKind,
        name: &ObjectName,
        before: &Value,
    ) -> Result<(), ApiFailure> {
        loop {
            let mut now = definitions.read(self.api, name).await?;
            now["spec"] = before["spec"].clone();
            match self.replace_crd(definitions, name, &now).await {
                // The server concurrently updates the CRD's status.
                Err(ApiFailure::Conflict(_)) => {}
                put => break put?,
            }
        }
        let managers = &before["metadata"]["managedFields"];
        self.sender.return_ownership(name, definitions, None, Some(managers)).await
    }

    async fn replace_crd(
        &self,
        definitions: &ServedKind,
        name: &ObjectName,
        definition: &Value,
    ) -> Result<(), ApiFailure> {
        let (url, operation) =
            (definitions.url(None), definitions.describe_request("update", None));
        let parameters =
            PostParams { dry_run: false, field_manager: Some(UNFINISHED_MANAGER.to_owned()) };
        let body = normalize::encode(definition);
        let request =
            || Request::new(url.clone()).replace(&name.in_url(), &parameters, body.to_vec());
        self.api.write(name, &operation, request).await.map(drop)
    }
}

/// Returns whether a message reports a schema validation failure.
fn is_schema_rejection(message: &str) -> bool {
    message.contains(" is invalid: ") && !is_denied(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_a_crd_without_validation_accepts_anything() {
        let schema = json!({"openAPIV3Schema": {"type": "object", "required": ["captain"]}});
        let version = |schema: Value| json!({"name": "v1", "storage": true, "schema": schema});
        let mut definition =
            json!({"spec": {"group": "example.com", "versions": [version(schema)]}});
        assert!(remove_validation(&mut definition));
        let anything = json!({"openAPIV3Schema":
            {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        assert_eq!(definition["spec"]["versions"], json!([version(anything)]));
        assert!(!remove_validation(&mut definition));
        assert!(is_schema_rejection(
            "Boat.example.com \"one\" is invalid: captain: Required value"
        ));
        for message in ["admission webhook \"w\" denied the request: it is invalid: x", "not found"]
        {
            assert!(!is_schema_rejection(message), "{message}");
        }
    }
}
