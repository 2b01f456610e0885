//! Finds the objects that an object uses. Performs no I/O.

use serde_json::Value;

use crate::objects::json_fields::elements;
use crate::objects::name::{KindName, ObjectName};

/// The kinds that a field refers to if its name contains the word. The first match applies.
const FIELD_WORDS: [(&str, &[&str]); 6] = [
    ("secret", &["Secret"]),
    ("configmap", &["ConfigMap"]),
    ("serviceaccount", &["ServiceAccount"]),
    ("service", &["Service"]),
    ("backend", &["Service"]),
    ("destination", &["Service"]),
];
/// The fields that name a cluster-scoped class.
const CLASS_FIELDS: [(&str, &str); 5] = [
    ("storageClassName", "StorageClass"),
    ("priorityClassName", "PriorityClass"),
    ("runtimeClassName", "RuntimeClass"),
    ("ingressClassName", "IngressClass"),
    ("gatewayClassName", "GatewayClass"),
];
/// The kinds that any other text in a custom resource may name.
const UNTYPED: &[&str] = &["Secret", "ConfigMap"];
/// Fields whose values describe or select objects, but name none.
const IGNORED_FIELDS: [&str; 8] =
    ["metadata", "status", "labels", "matchLabels", "matchExpressions", "selector", "key", "items"];

/// An object that another one names. The API group is often not stated.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Reference {
    kind: String,
    namespace: Option<String>,
    name: String,
}

impl Reference {
    pub(crate) fn to(name: &ObjectName) -> Self {
        let ObjectName { kind, namespace, name } = name.clone();
        Self { kind: kind.kind, namespace, name }
    }
}

/// Returns whether objects of this kind can use others.
pub(crate) fn may_refer(kind: &KindName) -> bool {
    let is_data = kind.is("", "Secret") || kind.is("", "ConfigMap") || kind.is_crd();
    // An intruder's binding must not protect its role or its ServiceAccount.
    !is_data && kind.group != "rbac.authorization.k8s.io" && !kind.kind.starts_with("Endpoint")
}

/// Returns the objects that an object may use.
pub(crate) fn of(name: &ObjectName, object: &Value) -> Vec<Reference> {
    let mut found = Vec::new();
    if may_refer(&name.kind) {
        let untyped = if name.kind.is_extension() { UNTYPED } else { &[] };
        collect(object, (&[], untyped), name.namespace.as_deref(), &mut found);
    }
    found
}

/// `kinds` are those that the enclosing field refers to, and `untyped` those that any text may name.
fn collect(
    value: &Value,
    (kinds, untyped): (&[&str], &[&str]),
    namespace: Option<&str>,
    found: &mut Vec<Reference>,
) {
    let mut add = |kind: &str, namespace: Option<&str>, name: &str| {
        let namespace = namespace.map(str::to_owned);
        found.push(Reference { kind: kind.to_owned(), namespace, name: name.to_owned() });
    };
    if let Some(text) = value.as_str().filter(|it| !it.is_empty() && !it.contains(' ')) {
        kinds.iter().chain(untyped).for_each(|kind| add(kind, namespace, text));
    }
    let namespace = value["namespace"].as_str().or(namespace);
    if let (Some(kind), Some(name)) = (value["kind"].as_str(), value["name"].as_str()) {
        add(kind, namespace, name);
        add(kind, None, name);
    }
    for (field, kind) in CLASS_FIELDS {
        value[field].as_str().into_iter().for_each(|name| add(kind, None, name));
    }
    for element in elements(value) {
        collect(element, (kinds, untyped), namespace, found);
    }
    let fields = value.as_object().into_iter().flatten();
    for (field, value) in fields.filter(|(field, _)| !IGNORED_FIELDS.contains(&field.as_str())) {
        let lowercase = field.to_ascii_lowercase();
        let named = FIELD_WORDS.iter().find(|(word, _)| lowercase.contains(word));
        let inherited = if matches!(field.as_str(), "name" | "host") { kinds } else { &[] };
        collect(value, (named.map_or(inherited, |it| it.1), untyped), namespace, found);
    }
}
