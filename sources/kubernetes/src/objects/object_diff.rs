//! Renders the differences between two versions of a Kubernetes object, and groups changed objects
//! by application. The values of Secrets and other key material are never shown.

use backup::diff::field_managers::ChangeAttribution;
use backup::diff::fields::{JsonValuePair, child_path, diff_redacted, diff_values, fields_of};
use backup::diff::{
    ContentComparison, DiffRenderer, DifferingItem, HIDDEN, ItemGrouping, RenderedChange,
};
use backup::items::secret_objects::helm_revision;
use bundle::{Item, ItemKind};
use serde_json::Value;

use super::name::ObjectName;
use super::{json_fields, managed_fields, operator_rules, rollout};

pub(crate) static DIFF_RENDERER: DiffRenderer = DiffRenderer {
    knows: |item, _| item.kind == ItemKind::Object,
    beside: &[],
    render: |all, _| all.iter().map(render_diff).collect(),
    home: application_of,
    home_reads: true,
};

/// Fields that reveal nothing about a Secret's content. Annotations are hidden separately, because
/// various tools store copies of whole objects in them, some compressed.
pub(crate) const NON_SECRET_FIELDS: [&str; 5] =
    ["apiVersion", "kind", "metadata", "type", "immutable"];
/// This annotation duplicates the object, so its content is not shown.
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Annotations and labels that name an object's application, broadest first.
const APP_NAME_KEYS: [(&str, &str); 5] = [
    ("annotations", "meta.helm.sh/release-name"),
    ("labels", "app.kubernetes.io/instance"),
    ("labels", "app.kubernetes.io/name"),
    ("labels", "app"),
    ("labels", "k8s-app"),
];

/// Returns the only fields of an object that may be displayed, or `None` if it has no secrets.
pub(crate) fn public_fields(name: &ObjectName, is_key: bool) -> Option<&'static [&'static str]> {
    match name.is_secret() {
        true => Some(&NON_SECRET_FIELDS),
        // In a custom kind stored in the key bundle, any field may be secret.
        false => is_key.then(|| &NON_SECRET_FIELDS[..3]),
    }
}

fn render_diff(differing: &DifferingItem) -> RenderedChange {
    let DifferingItem { item, old_field_managers, contents, is_key } = differing;
    let parsed = |bytes: &[u8]| match bytes {
        [] => Some(Value::Null),
        _ => backup::json::parse(bytes).ok().filter(Value::is_object),
    };
    let (Some(name), Some(mut old), Some(mut new)) =
        (ObjectName::parse(&item.key.path), parsed(&contents[0]), parsed(&contents[1]))
    else {
        return RenderedChange::with_note(ContentComparison::Differs, HIDDEN);
    };
    let open = public_fields(&name, *is_key);
    if old.is_null() || new.is_null() {
        return RenderedChange::of(whole_object_lines([old, new], open));
    }
    let has_other_managers = managed_fields::take(&mut old) != managed_fields::take(&mut new);
    let has_other_status = old["status"] != new["status"];
    rollout::remove_recorded(&mut old);
    rollout::remove_recorded(&mut new);
    let lines = diff_fields([&old, &new], open);
    match lines.is_empty() {
        false => {
            let records = [&**old_field_managers, &*item.field_managers];
            let attribution = ChangeAttribution::of_changed(records, [&old, &new]);
            let mut change = RenderedChange { attribution, ..RenderedChange::of(lines) };
            if without_volatile_fields(&name, old) == without_volatile_fields(&name, new) {
                change.likeness = ContentComparison::Restless;
            }
            change
        }
        true if has_other_status => {
            RenderedChange::with_note(ContentComparison::Restless, "only the rollout state differs")
        }
        true if has_other_managers => {
            RenderedChange::with_note(ContentComparison::Restless, "only managedFields differ")
        }
        true => RenderedChange::with_note(
            ContentComparison::Differs,
            "same fields, different serialization",
        ),
    }
}

/// Returns the diff lines of an object that is null on one side, without the fields that name it.
fn whole_object_lines(sides: [Value; 2], public: Option<&[&str]>) -> Vec<String> {
    let [old, new] = sides.map(|mut object| {
        if object.is_null() {
            return Value::Object(serde_json::Map::new());
        }
        managed_fields::take(&mut object);
        rollout::remove_recorded(&mut object);
        for pointer in ["/apiVersion", "/kind", "/metadata/name", "/metadata/namespace"] {
            json_fields::remove(&mut object, pointer);
        }
        object
    });
    diff_fields([&old, &new], public)
}

/// Returns the diff lines of two versions of an object. `public` is the result of [`public_fields`].
pub(crate) fn diff_fields(objects: [&Value; 2], public: Option<&[&str]>) -> Vec<String> {
    let mut lines = Vec::new();
    for (field, values) in fields_of(objects.map(Some)).unwrap_or_default() {
        let path = child_path("", field);
        match public {
            _ if field == "metadata" => diff_metadata(values, public.is_some(), &mut lines),
            Some(public) if !public.contains(&field) => hide(&path, values, &mut lines),
            _ => diff_values(&path, values, &mut lines),
        }
    }
    lines
}

/// Removes the fields that controllers change without any user action.
fn without_volatile_fields(name: &ObjectName, mut object: Value) -> Value {
    let rules = operator_rules::BUILT_IN.matching(&name.kind, &[], &object, false);
    for pointer in rules.iter().flat_map(|rule| &rule.volatile) {
        json_fields::remove(&mut object, pointer);
    }
    object
}

fn diff_metadata(values: JsonValuePair<'_>, is_secret: bool, lines: &mut Vec<String>) {
    for (field, values) in fields_of(values).unwrap_or_default() {
        let path = child_path("metadata", field);
        match fields_of(values).filter(|_| field == "annotations") {
            _ if is_secret && field == "annotations" => hide(&path, values, lines),
            Some(annotations) => annotations.into_iter().for_each(|(name, values)| match name {
                LAST_APPLIED => diff_redacted(&child_path(&path, name), values, lines),
                _ => diff_values(&child_path(&path, name), values, lines),
            }),
            None => diff_values(&path, values, lines),
        }
    }
}

/// Lists the keys that differ, without their values.
fn hide(path: &str, values: JsonValuePair<'_>, lines: &mut Vec<String>) {
    match fields_of(values) {
        Some(all) => {
            all.into_iter().for_each(|(name, of)| diff_redacted(&child_path(path, name), of, lines))
        }
        None => diff_redacted(path, values, lines),
    }
}

fn application_of(item: &Item, content: &[u8]) -> ItemGrouping {
    #[derive(Default, serde::Deserialize)]
    struct Object {
        metadata: Value,
    }
    let Some(name) = ObjectName::parse(&item.key.path) else { return ItemGrouping::default() };
    if name.kind.is("", "Namespace") {
        return ItemGrouping { within: Some(name.name), app: None };
    }
    let Object { metadata } = serde_json::from_slice(content).unwrap_or_default();
    let named = || APP_NAME_KEYS.iter().find_map(|(among, key)| metadata[among][key].as_str());
    let named = helm_revision(&item.key.path).map(|(release, _)| release).or_else(named);
    let app = named.or_else(|| metadata["ownerReferences"][0]["name"].as_str());
    ItemGrouping { within: name.namespace, app: app.map(str::to_owned) }
}

#[cfg(test)]
mod tests {
    use backup::testing::item;
    use serde_json::json;

    use super::*;

    fn diff_objects(path: &str, objects: [Value; 2], is_key: bool) -> RenderedChange {
        let contents = objects.map(|object| object.to_string().into_bytes().into());
        render_diff(&DifferingItem {
            item: item("prod", path, ItemKind::Object, 1),
            old_field_managers: Box::default(),
            contents,
            is_key,
        })
    }

    #[test]
    fn kubernetes_values_of_secrets_are_hidden_in_diffs() {
        let object = |value: &str| {
            json!({"kind": "Any", "type": value.len(), "token": value, "data": {"password": value, "same": "hunter"},
                "spec": {"deep": {value: 1}},
                "metadata": {"labels": {"v": value.len()}, "annotations": {LAST_APPLIED: value, "packed": value}}})
        };
        let both = || [object("hunter2"), object("hunter22")];
        let secret = diff_objects("core/Secret/shop/db", both(), false).lines;
        assert_eq!(
            secret,
            [
                "~ data.password: differs (hidden)",
                &format!("~ metadata.annotations[\"{LAST_APPLIED}\"]: differs (hidden)"),
                "~ metadata.annotations.packed: differs (hidden)",
                "- metadata.labels.v: 7",
                "+ metadata.labels.v: 8",
                "~ spec.deep: differs (hidden)",
                "~ token: differs (hidden)",
                "- type: 7",
                "+ type: 8",
            ]
        );
        let record = "core/ConfigMap/shop/sh.helm.release.v1.web.v1";
        assert_eq!(diff_objects(record, both(), false).lines, secret);
        let key = diff_objects("example.com/Safe/shop/db", both(), true).lines;
        assert_eq!(
            (&key[..7], &key[7..]),
            (&secret[..7], &["~ type: differs (hidden)".to_owned()][..])
        );
        let open = diff_objects("core/ConfigMap/shop/db", both(), false).lines;
        assert!(open.contains(&"+ data.password: \"hunter22\"".to_owned()), "{open:?}");
    }

    #[test]
    fn kubernetes_objects_belong_to_their_namespace_and_application() {
        for (path, metadata, within, app) in [
            (
                "apps/Deployment/shop/a",
                json!({"labels": {"app": "web"}}),
                Some("shop"),
                Some("web"),
            ),
            (
                "core/Secret/shop/a",
                json!({"ownerReferences": [{"name": "db"}]}),
                Some("shop"),
                Some("db"),
            ),
            ("core/Namespace/shop", json!({"labels": {"app": "web"}}), Some("shop"), None),
            ("storage.k8s.io/StorageClass/fast", json!({}), None, None),
        ] {
            let content = json!({"metadata": metadata}).to_string();
            let found =
                application_of(&item("prod", path, ItemKind::Object, 1), content.as_bytes());
            assert_eq!((found.within.as_deref(), found.app.as_deref()), (within, app), "{path}");
        }
    }
}
