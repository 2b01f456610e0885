//! Loads the schemas that resource modifiers are applied with and checked against.

use std::collections::HashMap;

use backup::opened::OpenedBackup;
use backup::restore::contents;
use serde_json::Value;

use crate::api::kinds::ServedKind;
use crate::api::{ApiFailure, KubeApi, RequestDescription};
use crate::objects::name::KindName;
use crate::restore::KubeRestoreError;
use crate::restore::transform::Schema;

/// The documents that one restore has read.
#[derive(Default)]
pub(crate) struct PatchSchemas {
    /// The target's OpenAPI documents by `apiVersion`. Null if it publishes none.
    published: HashMap<String, Value>,
    /// The backup's CRDs by resource. Null if it has none.
    definitions: HashMap<String, Value>,
}

impl PatchSchemas {
    /// Reads the target's schema of a kind, and the backup's CRD if the target has no schema.
    /// `resource` has the form `deployments.apps`.
    pub(crate) async fn load(
        &mut self,
        api: &KubeApi,
        backup: &OpenedBackup,
        source: &str,
        served: Option<&ServedKind>,
        resource: &str,
    ) -> Result<(), KubeRestoreError> {
        if let Some(kind) = served {
            let version = kind.api_version();
            if !self.published.contains_key(&version) {
                let document = match fetch_openapi(api, kind).await {
                    Err(ApiFailure::NotFound | ApiFailure::Forbidden { .. }) => Value::Null,
                    result => result?,
                };
                self.published.insert(version.clone(), document);
            }
            if Schema::in_openapi(&self.published[&version], &kind.name).is_some() {
                return Ok(());
            }
        }
        if !self.definitions.contains_key(resource) {
            let path = format!("apiextensions.k8s.io/CustomResourceDefinition/{resource}");
            let place = backup.manifest().items.iter().position(|item| {
                item.key.source.as_str() == source && item.key.path == path.as_bytes()
            });
            let found = contents(backup, place.as_slice()).await?;
            let parsed = found.values().find_map(|bytes| backup::json::parse(bytes).ok());
            self.definitions.insert(resource.to_owned(), parsed.unwrap_or_default());
        }
        Ok(())
    }

    /// Returns a loaded schema. `api_version` is the object's version in the backup.
    pub(crate) fn get(
        &self,
        kind: &KindName,
        served: Option<&ServedKind>,
        resource: &str,
        api_version: &str,
    ) -> Option<Schema<'_>> {
        let published = served.and_then(|it| self.published.get(&it.api_version()));
        let definition = self.definitions.get(resource).filter(|_| kind.is_extension());
        published
            .and_then(|it| Schema::in_openapi(it, kind))
            .or_else(|| Schema::in_definition(definition?, api_version))
    }
}

async fn fetch_openapi(api: &KubeApi, kind: &ServedKind) -> Result<Value, ApiFailure> {
    let root = if kind.name.group.is_empty() { "api" } else { "apis" };
    let operation = RequestDescription {
        verb: "get",
        resource: format!("/openapi/v3/{root}/{}", kind.api_version()),
    };
    api.request(&operation, || {
        http::Request::get(&operation.resource)
            .body(Vec::new())
            .map_err(::kube::core::request::Error::BuildRequest)
    })
    .await
}
