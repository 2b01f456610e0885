//! Changes objects during a restore: storage classes, image registries and resource modifiers.

mod image_reference;
mod mappings;
mod modifiers;
mod schema;
mod strategic_merge;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

use self::mappings::NameMappings;
use self::modifiers::ResourceModifier;
pub(crate) use self::schema::Schema;
use crate::objects::json_fields;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::operator_rules::OperatorRule;
use crate::objects::yaml_file::{self, YamlFileError};

/// The fields that identify an object.
pub(crate) const IDENTITY_FIELDS: [&str; 4] =
    ["/apiVersion", "/kind", "/metadata/name", "/metadata/namespace"];

/// The changes that the user requested for a restore.
#[derive(Debug, Clone, Default)]
pub struct RestoreTransforms {
    mappings: NameMappings,
    modifiers: Vec<ResourceModifier>,
}

/// The effects of the transforms on one object.
#[derive(Default)]
pub(crate) struct TransformOutcome {
    /// The names of the transforms that matched it.
    pub applied: BTreeSet<String>,
    pub warnings: BTreeSet<String>,
}

impl RestoreTransforms {
    /// Creates transforms that map old names and prefixes to new ones.
    pub fn new(
        storage_classes: BTreeMap<String, String>,
        image_prefixes: BTreeMap<String, String>,
    ) -> Self {
        Self { mappings: NameMappings { storage_classes, image_prefixes }, modifiers: Vec::new() }
    }

    /// Adds the rules of a file in Velero's resource modifier format.
    pub fn add_file(&mut self, path: &Path) -> Result<(), YamlFileError> {
        self.modifiers.extend(modifiers::parse(&yaml_file::read(path)?, &path.to_string_lossy())?);
        Ok(())
    }

    /// Returns the display names of all transforms.
    pub(crate) fn names(&self) -> impl Iterator<Item = String> {
        self.mappings.names().chain(self.modifiers.iter().map(|it| it.name.clone()))
    }

    pub(crate) fn maps_storage_classes(&self) -> bool {
        !self.mappings.storage_classes.is_empty()
    }

    /// Returns the classes that an object was mapped to, given the transforms that matched it.
    pub(crate) fn new_classes(&self, applied: &BTreeSet<String>) -> Vec<&String> {
        let classes = self.mappings.storage_classes.iter();
        classes.filter(|it| applied.contains(&mappings::class_flag(*it))).map(|it| it.1).collect()
    }

    /// Returns whether [`Self::apply`] may need the schema of this resource.
    pub(crate) fn needs_schema(&self, resource: &str) -> bool {
        self.modifiers.iter().any(|it| it.matches_resource(resource))
    }

    /// Transforms an object. `resource` has the form `deployments.apps`, and `rules` are the
    /// operator rules that match the object.
    pub(crate) fn apply(
        &self,
        name: &ObjectName,
        resource: &str,
        schema: Option<Schema<'_>>,
        rules: &[&OperatorRule],
        object: &mut Value,
    ) -> Result<TransformOutcome, String> {
        let mut outcome = TransformOutcome::default();
        let unmapped = self.mappings.apply(&name.kind, rules, object, &mut outcome);
        // As in Velero, conditions do not see the results of earlier modifiers.
        let matching: Vec<_> =
            self.modifiers.iter().filter(|it| it.matches(name, resource, object)).collect();
        let identity = |object: &Value| IDENTITY_FIELDS.map(|it| object.pointer(it).cloned());
        let strategies = schema.filter(|_| !name.kind.is_extension());
        for modifier in matching {
            let failed =
                |problem: &str| format!("cannot apply {} to {name}: {problem}", modifier.name);
            let (before, has_spec) = (object.clone(), object["spec"].is_object());
            if !modifier.apply(object, strategies).map_err(|problem| failed(&problem))? {
                continue;
            }
            outcome.applied.insert(modifier.name.clone());
            if identity(object) != identity(&before) {
                return Err(failed(
                    "a patch cannot change the apiVersion, kind, name or namespace",
                ));
            }
            if has_spec && object.get("spec").is_some_and(|it| !it.is_object()) {
                return Err(failed("the spec must remain an object"));
            }
            if let Some(schema) = schema {
                check_fields(&before, object, schema).map_err(|problem| failed(&problem))?;
            } else {
                outcome.warnings.insert(format!(
                    "the fields that {} sets are not checked, because the schema of this kind is unavailable",
                    modifier.name
                ));
            }
            json_fields::remove_empty_metadata(object);
        }
        if name.kind.is("", "Secret") {
            encode_string_data(object);
        }
        outcome.warnings.extend(mappings::unmapped_warnings(&unmapped, object));
        Ok(outcome)
    }
}

/// Returns an object with a strategic merge patch applied, as the API server would with strict
/// field validation. `openapi` is the server's OpenAPI v3 document of the object's `apiVersion`.
pub fn strategic_merge_patch(
    object: &Value,
    patch: &Value,
    openapi: &Value,
) -> Result<Value, String> {
    let (group, _) = json_fields::text(&object["apiVersion"]).split_once('/').unwrap_or_default();
    let kind = KindName::new(group, json_fields::text(&object["kind"]));
    let schema = Schema::in_openapi(openapi, &kind).ok_or("the kind has no schema")?;
    let mut patched = object.clone();
    strategic_merge::apply(&mut patched, patch, schema)?;
    check_fields(object, &patched, schema)?;
    Ok(patched)
}

/// Applies a JSON or strategic merge patch that kubectl has computed, without the kind's schema.
pub(crate) fn apply_kubectl_patch(object: &mut Value, patch: &Value) -> Result<(), String> {
    strategic_merge::apply(object, patch, Schema::of(&strategic_merge::implied_schema(patch)))?;
    if object["kind"] == "Secret" {
        encode_string_data(object);
    }
    Ok(())
}

/// Rejects the unknown fields that a patch added. The backup may have others, from a newer server.
fn check_fields(before: &Value, after: &Value, schema: Schema<'_>) -> Result<(), String> {
    let added = Vec::from_iter(&schema.unknown_fields(after) - &schema.unknown_fields(before));
    if added.is_empty() {
        return Ok(());
    }
    let hint = match added.iter().any(|it| it.contains('$')) {
        true => {
            "a directive is valid only in a strategic patch, in a field that is merged with an existing one"
        }
        false => "check the spelling with `kubectl explain`",
    };
    Err(format!("unknown field {} ({hint})", added.join(", ")))
}

/// Moves a Secret's `stringData` to `data`, as the API server would.
fn encode_string_data(secret: &mut Value) {
    let Some(fields) = secret["stringData"].as_object() else { return };
    let encode = |(key, value): (&String, &Value)| {
        Some((key.clone(), BASE64_STANDARD.encode(value.as_str()?)))
    };
    if let Some(data) = fields.iter().map(encode).collect::<Option<Value>>() {
        json_patch::merge(secret, &serde_json::json!({"data": data, "stringData": null}));
    }
}
