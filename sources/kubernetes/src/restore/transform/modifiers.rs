//! Parses and applies rules in Velero's resource modifier format.

use backup::label_selector::LabelSelector;
use globset::{GlobBuilder, GlobMatcher};
use json_patch::PatchOperation;
use regex::Regex;
use serde::Deserialize;
use serde_json::{Value, json};
use serde_saphyr::Spanned;

use super::schema::Schema;
use super::strategic_merge;
use crate::objects::json_fields::text;
use crate::objects::name::ObjectName;
use crate::objects::yaml_file::{self, YamlFileError};
use crate::restore::rules::label_query::StructuredSelector;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ModifierFile {
    version: Spanned<String>,
    resource_modifier_rules: Spanned<Vec<Spanned<RawModifier>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RawModifier {
    conditions: RawConditions,
    #[serde(default)]
    patches: Vec<Spanned<RawOperation>>,
    #[serde(default)]
    merge_patches: Vec<RawPatch>,
    #[serde(default)]
    strategic_patches: Vec<RawPatch>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RawConditions {
    group_resource: Spanned<String>,
    #[serde(default)]
    namespaces: Vec<Spanned<String>>,
    resource_name_regex: Option<Spanned<String>>,
    label_selector: Option<Spanned<StructuredSelector>>,
    #[serde(default)]
    matches: Vec<Spanned<RawMatch>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawMatch {
    path: String,
    value: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawOperation {
    operation: String,
    from: Option<String>,
    path: String,
    value: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RawPatch {
    patch_data: Spanned<String>,
}

/// A validated rule. Exactly one of its patch lists is not empty.
#[derive(Debug, Clone)]
pub(super) struct ResourceModifier {
    /// The flag, file and line.
    pub name: String,
    resource: GlobMatcher,
    namespaces: Vec<GlobMatcher>,
    object_name: Option<Regex>,
    labels: Option<LabelSelector>,
    tests: Vec<Value>,
    operations: Vec<Value>,
    merge_patches: Vec<Value>,
    strategic_patches: Vec<Value>,
}

/// Parses a rule file, or a ConfigMap that contains one.
pub(super) fn parse(source: &str, file_name: &str) -> Result<Vec<ResourceModifier>, YamlFileError> {
    let file: ModifierFile = yaml_file::parse(&unwrap_config_map(source)?)?;
    if !file.version.value.eq_ignore_ascii_case("v1") {
        return Err(YamlFileError::at(&file.version, "the version must be v1"));
    }
    let rules = &file.resource_modifier_rules;
    if rules.value.is_empty() {
        return Err(YamlFileError::at(rules, "the file has no rules"));
    }
    rules.value.iter().map(|rule| ResourceModifier::compile(rule, file_name)).collect()
}

/// Returns the rule file in a ConfigMap, padded to keep its line numbers, or else the text itself.
fn unwrap_config_map(source: &str) -> Result<String, YamlFileError> {
    let document: Value = yaml_file::parse(source)?;
    if document["kind"] != "ConfigMap" {
        return Ok(source.to_owned());
    }
    let entry =
        document["data"].as_object().filter(|it| it.len() == 1).and_then(|it| it.values().next());
    let rules = text(entry.ok_or_else(|| {
        YamlFileError("the ConfigMap must have exactly one data entry".to_owned())
    })?)
    .trim_start_matches('\n');
    let offset =
        source.lines().position(|line| Some(line.trim()) == rules.lines().next().map(str::trim));
    Ok("\n".repeat(offset.unwrap_or(0)) + rules)
}

/// Converts each node, and adds its line to an error.
fn convert<'a, T: 'a, U, E: std::fmt::Display>(
    nodes: impl IntoIterator<Item = &'a Spanned<T>>,
    with: impl Fn(&T) -> Result<U, E>,
) -> Result<Vec<U>, YamlFileError> {
    nodes
        .into_iter()
        .map(|node| with(&node.value).map_err(|error| YamlFileError::at(node, error)))
        .collect()
}

impl ResourceModifier {
    fn compile(rule: &Spanned<RawModifier>, file_name: &str) -> Result<Self, YamlFileError> {
        let RawModifier { conditions, patches, merge_patches, strategic_patches } = &rule.value;
        if [patches.len(), merge_patches.len(), strategic_patches.len()]
            .iter()
            .filter(|it| **it > 0)
            .count()
            != 1
        {
            return Err(YamlFileError::at(
                rule,
                "a rule needs exactly one of patches, mergePatches and strategicPatches",
            ));
        }
        let documents = |patches: &[RawPatch]| {
            convert(patches.iter().map(|it| &it.patch_data), |data| {
                match yaml_file::parse::<Value>(data) {
                    Ok(patch) if patch.is_object() => Ok(patch),
                    Ok(_) => Err("patchData must contain an object".to_owned()),
                    Err(error) => Err(format!("within patchData: {error}")),
                }
            })
        };
        let selector =
            conditions.label_selector.iter().filter(|it| !it.value.to_query().is_empty());
        Ok(Self {
            name: format!("--transform {file_name}:{}", rule.referenced.line()),
            resource: convert([&conditions.group_resource], |it| glob(it))?.remove(0),
            namespaces: convert(&conditions.namespaces, |it| glob(it))?,
            object_name: convert(&conditions.resource_name_regex, |it| Regex::new(it))?.pop(),
            labels: convert(selector, |it| it.to_query().parse::<LabelSelector>())?.pop(),
            tests: convert(&conditions.matches, |it| {
                operation("test", &it.path, None, it.value.as_deref())
            })?,
            operations: convert(patches, |it| {
                operation(&it.operation, &it.path, it.from.as_deref(), it.value.as_deref())
            })?,
            merge_patches: documents(merge_patches)?,
            strategic_patches: documents(strategic_patches)?,
        })
    }

    pub(super) fn matches_resource(&self, resource: &str) -> bool {
        self.resource.is_match(resource.replace('.', "/"))
    }

    pub(super) fn matches(&self, name: &ObjectName, resource: &str, object: &Value) -> bool {
        let is_listed = |namespace: &String| {
            self.namespaces.is_empty() || self.namespaces.iter().any(|it| it.is_match(namespace))
        };
        self.matches_resource(resource)
            && name.namespace.as_ref().is_none_or(is_listed)
            && self.object_name.as_ref().is_none_or(|it| it.is_match(&name.name))
            && self
                .labels
                .as_ref()
                .is_none_or(|it| crate::restore::rules::filter::matches_labels(it, object))
            && self.tests.iter().all(|test| passes(test, object))
    }

    /// Patches an object. Returns `false`, and changes nothing, if a `test` operation fails.
    /// `schema` is that of a built-in kind.
    pub(super) fn apply(
        &self,
        object: &mut Value,
        schema: Option<Schema<'_>>,
    ) -> Result<bool, String> {
        let mut patched = object.clone();
        for operation in &self.operations {
            if operation["op"] != "test" {
                apply_operation(operation.clone(), &mut patched)?;
            } else if !passes(operation, &patched) {
                return Ok(false);
            }
        }
        self.merge_patches.iter().for_each(|patch| json_patch::merge(&mut patched, patch));
        for patch in &self.strategic_patches {
            let schema = schema.ok_or(
                "strategic merge patches need the schema of a built-in kind; use mergePatches",
            )?;
            strategic_merge::apply(&mut patched, patch, schema)?;
        }
        *object = patched;
        Ok(true)
    }
}

/// Compiles a glob in which `*` does not match a dot.
fn glob(pattern: &str) -> Result<GlobMatcher, String> {
    if pattern.is_empty() {
        return Err("the pattern is empty".to_owned());
    }
    let glob = GlobBuilder::new(&pattern.replace('.', "/")).literal_separator(true).build();
    Ok(glob.map_err(|error| format!("invalid pattern: {}", error.kind()))?.compile_matcher())
}

/// Builds and validates a JSON patch operation.
fn operation(
    name: &str,
    path: &str,
    from: Option<&str>,
    value: Option<&str>,
) -> Result<Value, String> {
    if !path.starts_with('/') {
        return Err("the path must be a JSON pointer such as /spec/replicas".to_owned());
    }
    let mut operation = json!({"op": name.to_lowercase(), "path": path, "value": typed_value(value.unwrap_or_default())?});
    if let Some(from) = from {
        operation["from"] = from.into();
    }
    PatchOperation::deserialize(&operation)
        .map_err(|error| format!("invalid operation: {error}"))?;
    Ok(operation)
}

/// Infers a value's type as Velero does: it is JSON if it looks like JSON, and otherwise a string.
fn typed_value(value: &str) -> Result<Value, String> {
    match backup::json::parse(value.as_bytes()) {
        Ok(parsed) => Ok(parsed),
        Err(_) if value.starts_with(['{', '[']) => Err("the value is not valid JSON".to_owned()),
        Err(_) => {
            Ok(serde_json::from_str(&format!("\"{value}\"")).unwrap_or_else(|_| value.into()))
        }
    }
}

/// Evaluates a `test` operation. A missing field equals null.
fn passes(test: &Value, object: &Value) -> bool {
    let path = resolve_indexes(text(&test["path"]), object, false);
    *object.pointer(&path).unwrap_or(&Value::Null) == test["value"]
}

fn apply_operation(mut operation: Value, object: &mut Value) -> Result<(), String> {
    let is_insert = operation["op"] != "remove" && operation["op"] != "replace";
    operation["path"] = resolve_indexes(text(&operation["path"]), object, is_insert).into();
    operation["from"] = resolve_indexes(text(&operation["from"]), object, false).into();
    let parsed = PatchOperation::deserialize(&operation).map_err(|error| error.to_string())?;
    json_patch::patch(object, &[parsed])
        .map_err(|error| format!("{} {}: {}", text(&operation["op"]), error.path, error.kind))
}

/// Replaces negative list indexes, which count from the end.
fn resolve_indexes(pointer: &str, object: &Value, is_insert: bool) -> String {
    let mut resolved = String::new();
    let mut segments = pointer.split('/').skip(1).peekable();
    while let Some(segment) = segments.next() {
        let inserted = usize::from(is_insert && segments.peek().is_none());
        let index = segment.strip_prefix('-').and_then(|back| {
            (object.pointer(&resolved)?.as_array()?.len() + inserted)
                .checked_sub(back.parse().ok()?)
        });
        resolved += &format!("/{}", index.map_or_else(|| segment.to_owned(), |it| it.to_string()));
    }
    resolved
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(conditions: &str, patches: &str) -> String {
        format!(
            "version: v1\nresourceModifierRules:\n- conditions: {{{conditions}}}\n  patches: [{patches}]\n"
        )
    }

    #[test]
    fn operations_follow_velero() {
        for (patches, expected) in [
            ("{operation: replace, path: /a, value: '3'}", json!(3)),
            ("{operation: replace, path: /a, value: true}", json!(true)),
            (r#"{operation: replace, path: /a, value: '"3"'}"#, json!("3")),
            ("{operation: replace, path: /a}", json!("")),
            ("{operation: add, path: /a/-1, value: x}", json!([1, 2, "x"])),
            ("{operation: remove, path: /a/-1}", json!([1])),
            ("{operation: copy, from: /a/0, path: /a/-}", json!([1, 2, 1])),
            (
                "{operation: remove, path: /a/0}, {operation: test, path: /b, value: x}",
                json!([1, 2]),
            ),
        ] {
            let mut object = json!({"a": [1, 2]});
            parse(&file("groupResource: pods", patches), "f").unwrap()[0]
                .apply(&mut object, None)
                .unwrap();
            assert_eq!(object["a"], expected, "{patches}");
        }
    }

    #[test]
    fn mutated_files_never_panic() {
        let valid = file(
            "groupResource: '**', matches: [{path: /a/-1, value: 2}]",
            "{operation: move, from: /a/-2, path: /a/-1, value: '[1]'}",
        );
        let (name, mut random) =
            (ObjectName::parse(b"core/Pod/a/b").unwrap(), fastrand::Rng::with_seed(1));
        let mut accepted = 0;
        for _ in 0..1000 {
            let mut text: Vec<char> = valid.chars().collect();
            text[random.usize(..valid.len())] =
                random.choice(['/', '-', '~', '9', '"', '{', '*', 'é', '\n']).unwrap();
            for rule in parse(&String::from_iter(text), "f").unwrap_or_default() {
                let original = json!({"a": [1, 2]});
                let mut object = original.clone();
                accepted += usize::from(rule.matches(&name, "pods", &object));
                assert!(rule.apply(&mut object, None) == Ok(true) || object == original);
            }
        }
        assert!(accepted > 0);
    }

    #[test]
    fn all_conditions_must_hold() {
        let name = ObjectName::parse(b"apps/Deployment/shop/web").unwrap();
        let object = json!({"metadata": {"labels": {"tier": "1"}}, "a": 1});
        for (conditions, expected) in [
            (
                "'*.apps', namespaces: [shop], resourceNameRegex: e, matches: [{path: /a, value: '1'}]",
                true,
            ),
            ("'**', labelSelector: {matchLabels: {tier: 1}}", true),
            ("'*'", false),
            ("'**', namespaces: [lab]", false),
            ("'**', resourceNameRegex: ^e", false),
            ("'**', matches: [{path: /b/c, value: x}]", false),
            (
                "'**', labelSelector: {matchExpressions: [{key: tier, operator: NotIn, values: ['1']}]}",
                false,
            ),
        ] {
            let rules = parse(
                &file(&format!("groupResource: {conditions}"), "{operation: remove, path: /a}"),
                "f",
            )
            .unwrap();
            assert_eq!(
                rules[0].matches(&name, "deployments.apps", &object),
                expected,
                "{conditions}"
            );
        }
    }

    #[test]
    fn errors_have_the_line_also_in_config_maps() {
        for (conditions, patches, line) in [
            ("groupResource: pods, resourceNameRegex: '('", "{operation: remove, path: /a}", 3),
            ("groupKind: pods", "", 3),
            ("groupResource: pods", "", 3),
            ("groupResource: pods", "{operation: delete, path: /a}", 4),
            ("groupResource: pods", "{operation: move, path: /a}", 4),
            ("groupResource: pods", "{operation: add, path: /a, value: '{x'}", 4),
        ] {
            let plain = file(conditions, patches);
            let wrapped =
                format!("kind: ConfigMap\ndata:\n  x: |\n    {}", plain.replace('\n', "\r\n    "));
            for (text, line) in [(plain, line), (wrapped, line + 3)] {
                let error = parse(&text, "f").unwrap_err().to_string();
                assert!(error.contains(&format!("line {line}")), "{text}: {error}");
            }
        }
    }
}
