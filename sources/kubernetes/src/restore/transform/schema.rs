//! Navigates OpenAPI v3 schemas, and finds the fields that the API server would drop.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::strategic_merge;
use crate::objects::json_fields::{elements, text};
use crate::objects::name::KindName;

/// The schema of an object or of one of its fields.
#[derive(Clone, Copy)]
pub(crate) struct Schema<'a> {
    node: &'a Value,
    /// The document in which references are resolved.
    document: &'a Value,
}

impl<'a> Schema<'a> {
    /// Finds a kind in the OpenAPI document of its group and version.
    pub(crate) fn in_openapi(document: &'a Value, kind: &KindName) -> Option<Self> {
        let is_kind = |it: &Value| kind.is(text(&it["group"]), text(&it["kind"]));
        let schemas = document["components"]["schemas"].as_object();
        let node = schemas
            .into_iter()
            .flat_map(Map::values)
            .find(|it| elements(&it["x-kubernetes-group-version-kind"]).iter().any(is_kind))?;
        Some(Self { node, document })
    }

    /// Finds a version in a CRD.
    pub(crate) fn in_definition(document: &'a Value, api_version: &str) -> Option<Self> {
        let (_, name) = api_version.split_once('/')?;
        let version =
            elements(&document["spec"]["versions"]).iter().find(|it| it["name"] == name)?;
        Some(Self { node: version.pointer("/schema/openAPIV3Schema")?, document })
    }

    pub(super) const fn of(node: &'a Value) -> Self {
        Self { node, document: node }
    }

    pub(super) fn attribute(self, name: &str) -> &'a Value {
        &self.node[name]
    }

    pub(super) fn has_strategy(self, strategy: &str) -> bool {
        text(self.attribute("x-kubernetes-patch-strategy")).split(',').any(|it| it == strategy)
    }

    /// Returns the definition that this schema refers to, if it is a reference.
    fn referenced(self) -> Option<&'a Value> {
        let reference = self.node["$ref"].as_str().or(self.node["allOf"][0]["$ref"].as_str())?;
        self.document.pointer(reference.trim_start_matches('#'))
    }

    fn definition(self) -> &'a Value {
        self.referenced().unwrap_or(self.node)
    }

    /// Returns the schema of a field, which is empty if the field is unknown.
    pub(super) fn field(self, name: &str) -> Self {
        let definition = self.definition();
        let node = definition["properties"].get(name);
        Self { node: node.unwrap_or(&definition["additionalProperties"]), ..self }
    }

    pub(super) fn items(self) -> Self {
        Self { node: &self.definition()["items"], ..self }
    }

    /// Returns the paths of an object's unknown fields, such as `spec.containers[].imag`.
    pub(super) fn unknown_fields(self, object: &Value) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        self.find_unknown(object, "", false, &mut found);
        found
    }

    /// `is_open` tells whether the enclosing list preserves unknown fields.
    fn find_unknown(self, value: &Value, path: &str, is_open: bool, found: &mut BTreeSet<String>) {
        let definition = self.definition();
        // Types with arbitrary content, such as RawExtension or a kind without a schema, have no
        // properties.
        let is_type = path.is_empty() || self.referenced().is_some();
        let is_opaque = is_type && definition["properties"].is_null();
        if is_opaque || !definition.is_object() {
            return;
        }
        let is_open = is_open || definition["x-kubernetes-preserve-unknown-fields"] == true;
        for element in elements(value) {
            self.items().find_unknown(element, &format!("{path}[]"), is_open, found);
        }
        let is_resource = path.is_empty() || definition["x-kubernetes-embedded-resource"] == true;
        for (name, value) in value.as_object().into_iter().flatten() {
            let field = self.field(name);
            // A CRD need not describe these.
            let is_implicit = is_resource && ["apiVersion", "kind", "metadata"].contains(&&**name);
            if is_implicit && field.referenced().is_none() {
                continue;
            }
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            // A map accepts any key, but a directive in it is a mistake.
            if !field.node.is_null() && !strategic_merge::is_directive(name) {
                field.find_unknown(value, &path, false, found);
            } else if !is_open {
                found.insert(path);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unknown_fields_are_those_that_a_crd_prunes() {
        let open =
            json!({"x-kubernetes-preserve-unknown-fields": true, "properties": {"closed": {}}});
        let spec = json!({"properties": {"open": open, "map": {"additionalProperties": true},
            "list": {"items": {"properties": {"a": {}}}}}});
        let version =
            json!({"name": "v1", "schema": {"openAPIV3Schema": {"properties": {"spec": spec}}}});
        let definition = json!({"spec": {"versions": [version]}});
        let object = json!({"kind": "A", "metadata": {"name": "a"}, "x": 1, "spec": {
            "open": {"x": {"y": 1}, "closed": {"x": 1}}, "map": {"x": 1}, "list": [{"a": 1, "x": 1}]}});
        let schema = Schema::in_definition(&definition, "example.com/v1").unwrap();
        assert_eq!(
            Vec::from_iter(schema.unknown_fields(&object)),
            ["spec.list[].x", "spec.open.closed.x", "x"]
        );
    }
}
