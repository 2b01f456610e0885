//! Rewrites namespace references in an object that is restored to another namespace. Definite
//! references are rewritten. Ambiguous ones are left unchanged and reported.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use self::text::{
    LEGACY_NAME_LABEL, has_certificate_for, is_definite_reference, is_label_comparison, is_list,
    is_name_label, is_namespace_key, is_other_name, is_possible_reference, is_value, occurrences,
};
use crate::objects::name::KindName;

mod text;

/// The annotation in which `kubectl apply` stores the whole object as text.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Fields that list namespaces, although their names do not end in "namespaces".
const NAMESPACE_LIST_FIELDS: [&str; 2] = ["matchNames", "namespaceNames"];

/// A mapping from old to new namespace names.
type NamespaceMap = BTreeMap<String, String>;

/// The fields to report after rewriting.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct NamespaceMappingNotes {
    /// Fields that may still refer to a mapped namespace.
    pub(crate) left: Vec<String>,
    /// Fields that were rewritten because of their key. They may refer to another system's
    /// namespaces, such as those of Vault, Temporal or metrics.
    pub(crate) by_key: Vec<String>,
}

/// Rewrites the namespace references in an object.
pub(crate) fn rewrite_namespaces(
    kind: &KindName,
    object: &mut Value,
    names: &NamespaceMap,
) -> NamespaceMappingNotes {
    let mut notes = NamespaceMappingNotes::default();
    if names.is_empty() {
        return notes;
    }
    // A Helm release record is compressed, and `helm_record` rewrites it.
    let is_helm_record =
        object["metadata"]["labels"]["owner"] == "helm" && object["data"]["release"].is_string();
    // Handle Secret data separately, because it is base64-encoded.
    let data = match kind.is("", "Secret") || is_helm_record {
        true => object.as_object_mut().and_then(|object| object.remove("data")),
        false => None,
    };
    let mut walk = NamespaceRewriter { kind, names, notes: &mut notes };
    walk.value(object, "", &mut String::new());
    if let Some(mut data) = data {
        let secrets = data.as_object_mut().into_iter().flatten();
        for (key, secret) in secrets.filter(|_| !is_helm_record) {
            let decoded = secret.as_str().and_then(|text| STANDARD.decode(text).ok());
            let Some(text) = decoded.and_then(|bytes| String::from_utf8(bytes).ok()) else {
                continue;
            };
            let (mut plain, mut path) = (Value::from(&*text), format!("data.{key}"));
            walk.value(&mut plain, key, &mut path);
            if plain != text {
                *secret = STANDARD.encode(plain.as_str().unwrap_or_default()).into();
            }
        }
        object["data"] = data;
    }
    notes
}

struct NamespaceRewriter<'a> {
    kind: &'a KindName,
    names: &'a NamespaceMap,
    notes: &'a mut NamespaceMappingNotes,
}

impl NamespaceRewriter<'_> {
    /// Rewrites a value. `key` is the name of the field that contains it.
    fn value(&mut self, value: &mut Value, key: &str, path: &mut String) {
        match value {
            Value::String(_) => self.text(value, key, path),
            Value::Array(values) => {
                let mut before = String::new();
                for (place, value) in values.iter_mut().enumerate() {
                    let length = path.len();
                    path.push_str(&format!("[{place}]"));
                    // Treat a command-line flag as the key of the argument that follows it.
                    let option = if before.starts_with('-') { &before } else { key };
                    let next = value.as_str().unwrap_or_default().to_owned();
                    self.value(value, option, path);
                    before = next;
                    path.truncate(length);
                }
            }
            Value::Object(fields) => {
                // Selector requirements and environment variables have their key in a sibling
                // field.
                let text = |field: &str| {
                    let text = fields.get(field).and_then(Value::as_str);
                    text.unwrap_or_default().to_owned()
                };
                let (label, variable) = (text("key"), text("name"));
                for (field, value) in fields.iter_mut() {
                    let length = path.len();
                    if !path.is_empty() {
                        path.push('.');
                    }
                    path.push_str(field);
                    let key = match field.as_str() {
                        "values" if !label.is_empty() => label.as_str(),
                        "value" if !variable.is_empty() => variable.as_str(),
                        field => field,
                    };
                    self.value(value, key, path);
                    path.truncate(length);
                }
            }
            _ => {}
        }
    }

    /// Returns whether the field holds one or more namespace names.
    fn is_name(&self, key: &str, path: &str) -> bool {
        let of_itself = ["metadata.name", "metadata.labels.name"];
        let is_itself = || of_itself.iter().any(|field| path.ends_with(field));
        is_namespace_key(key)
            || is_name_label(key)
            || NAMESPACE_LIST_FIELDS.contains(&key)
            || key == LEGACY_NAME_LABEL
                && (selects_namespaces(path) || self.kind.is("", "Namespace") && is_itself())
    }

    /// Returns whether a whole value or list element in this field may be a namespace name.
    /// Programs, workloads and labels are often named after their namespace.
    fn may_be_name(&self, key: &str, path: &str) -> bool {
        let is_label = path.contains("abels.") || path.contains("elector.");
        let is_free = || {
            let is_text = path.starts_with("data.") || path.contains("annotations.");
            let is_of_program = path.ends_with(".value") || path.contains(".args[");
            is_text || is_of_program || key.starts_with('-') || self.kind.is_extension()
        };
        selects_namespaces(path)
            || is_label && self.kind.is("", "Namespace")
            || !is_label && !is_other_name(key) && is_free()
    }

    /// Rewrites the definite references in a string and records the possible ones.
    fn text(&mut self, value: &mut Value, key: &str, path: &str) {
        let Some(text) = value.as_str() else { return };
        if key == LAST_APPLIED
            && let Ok(mut applied) = backup::json::parse(text.as_bytes())
        {
            // The annotation has the same fields as the object.
            self.value(&mut applied, "", &mut String::new());
            *value = format!("{applied}\n").into();
            return;
        }
        if has_certificate_for(text, self.names) {
            self.notes.left.push(format!("{path} (a certificate that must be reissued)"));
        }
        let is_name = self.is_name(key, path) && is_list(text);
        let may_be_name = self.may_be_name(key, path);
        let (mut moved, mut end, mut may_be) = (String::new(), 0, false);
        for (place, from, to) in occurrences(text, self.names) {
            let (before, after) = (&text[..place], &text[place + from.len()..]);
            if is_name
                || is_definite_reference(before, after)
                || is_label_comparison(before, selects_namespaces(path))
            {
                moved.push_str(&text[end..place]);
                moved.push_str(to);
                end = place + from.len();
            } else {
                may_be |=
                    is_possible_reference(before, after) || may_be_name && is_value(before, after);
            }
        }
        let is_variable = path.ends_with(".value");
        let is_of_people = path.starts_with("data.") || is_variable;
        if is_name && end > 0 && is_of_people && is_namespace_key(key) {
            push_unique(&mut self.notes.by_key, if is_variable { key } else { path });
        }
        if may_be {
            push_unique(&mut self.notes.left, path);
        }
        if end > 0 {
            moved.push_str(&text[end..]);
            *value = moved.into();
        }
    }
}

fn push_unique(fields: &mut Vec<String>, path: &str) {
    if !fields.iter().any(|field| field == path) {
        fields.push(path.to_owned());
    }
}

/// Returns whether the path is inside a namespace selector.
fn selects_namespaces(path: &str) -> bool {
    path.contains("amespaceSelector")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::text::{CERTIFICATE, NAME_LABEL};
    use super::*;

    fn moved(kind: (&str, &str), mut object: Value) -> (Value, Vec<String>) {
        let names = BTreeMap::from([
            ("shop".to_owned(), "lab".to_owned()),
            // Swap two namespaces to check that no name is mapped twice.
            ("lab".to_owned(), "shop".to_owned()),
        ]);
        let notes = rewrite_namespaces(&KindName::new(kind.0, kind.1), &mut object, &names);
        (object, notes.left)
    }

    #[test]
    fn kubernetes_namespaces_are_moved_wherever_they_are_named() {
        let from = |name: &str| {
            json!({"from": [{"namespaceSelector": {"matchLabels": {NAME_LABEL: name}}}, {"namespaceSelector":
            {"matchExpressions": [{"key": NAME_LABEL, "operator": "In", "values": [name, "other"]}]}}]})
        };
        let container = |name: &str| {
            json!({"image": "registry/shop:1", "env": [{"name": "POD_NAMESPACE", "value": name},
                {"name": "DB", "value": format!("postgres://db.{name}.svc.cluster.local:5432/shop")}],
            "args": [format!("--watch-namespace={name}"), "--namespace", name, "--name", "shop"]})
        };
        for (kind, object) in [
            (
                ("", "Secret"),
                (|name: &str| json!({"metadata": {"namespace": name}})) as fn(&str) -> Value,
            ),
            (
                ("", "Namespace"),
                |name| json!({"metadata": {"name": name, "labels": {NAME_LABEL: name}}}),
            ),
            (("rbac.authorization.k8s.io", "ClusterRoleBinding"), |name| {
                json!({"subjects": [{"kind": "ServiceAccount", "name": "shop", "namespace": name},
                    {"kind": "User", "name": format!("system:serviceaccount:{name}:robot")},
                    {"kind": "Group", "name": format!("system:serviceaccounts:{name}")}]})
            }),
            (
                ("admissionregistration.k8s.io", "ValidatingWebhookConfiguration"),
                |name| json!({"webhooks": [{"clientConfig": {"service": {"namespace": name, "name": "shop"}}}]}),
            ),
            (
                ("", "PersistentVolume"),
                |name| json!({"spec": {"claimRef": {"namespace": name, "name": "shop"}}}),
            ),
            (
                ("monitoring.coreos.com", "ServiceMonitor"),
                |name| json!({"spec": {"namespaceSelector": {"matchNames": [name]}}}),
            ),
            (
                ("gateway.networking.k8s.io", "HTTPRoute"),
                |name| json!({"spec": {"parentRefs": [{"name": "shop", "namespace": name}], "hostnames": ["shop.example.com"]}}),
            ),
            (
                ("", "ConfigMap"),
                |name| json!({"data": {"urls": format!("a: http://web.{name}.svc\nb: https://x.{name}.svc:1/api/v1/namespaces/{name}/pods")}}),
            ),
        ] {
            assert_eq!(moved(kind, object("shop")), (object("lab"), vec![]), "{kind:?}");
            assert_eq!(moved(kind, object("else")), (object("else"), vec![]), "{kind:?}");
        }
        let policy = ("networking.k8s.io", "NetworkPolicy");
        assert_eq!(moved(policy, from("shop")), (from("lab"), vec![]));
        let pods = ("apps", "Deployment");
        let expected = container("lab");
        assert_eq!(moved(pods, container("shop")), (expected, vec![]));
    }

    #[test]
    fn kubernetes_who_policies_allow_follows_namespace_mapping() {
        let policy =
            |group: &'static str, kind: &'static str, by: fn(&str) -> Value| (group, kind, by);
        for (group, kind, object) in [
            policy(
                "",
                "Namespace",
                |name| json!({"metadata": {"name": name, "labels": {"name": name}}}),
            ),
            policy("networking.k8s.io", "NetworkPolicy", |name| {
                json!({"from": [{"namespaceSelector": {"matchLabels": {"name": name}}},
                    {"namespaceSelector": {"matchExpressions": [{"key": "name", "values": [name]}]}},
                    {"podSelector": {"matchLabels": {"name": "shop", "app": "shop"}}}]})
            }),
            policy(
                "security.istio.io",
                "AuthorizationPolicy",
                |name| json!({"principals": [format!("cluster.local/ns/{name}/sa/web"), format!("*/ns/{name}/*")]}),
            ),
            policy("crd.projectcalico.org", "NetworkPolicy", |name| {
                let selector = |text: String| json!({"namespaceSelector": text});
                json!([
                    selector(format!("kubernetes.io/metadata.name == '{name}'")),
                    selector(format!("projectcalico.org/name in {{'other', '{name}'}}")),
                    selector(format!("has(name) && name == \"{name}\""))
                ])
            }),
            policy("cilium.io", "CiliumNetworkPolicy", |name| {
                let label = "k8s:io.cilium.k8s.namespace.labels.kubernetes.io/metadata.name";
                json!({"matchLabels": {label: name, "k8s:io.kubernetes.pod.namespace": name}})
            }),
            policy("apps", "Deployment", |name| {
                json!({"metadata": {"annotations": {"olm.targetNamespaces": format!("{name},other")}},
                    "env": [{"name": "WATCH_NAMESPACE", "value": format!("other,{name}")},
                        {"name": "POD_NS", "value": name}, {"name": "DB_NAME", "value": "shop"}],
                    "command": ["shop"], "args": ["--watch-namespaces", format!("other, {name}"), "--ns", name,
                        format!("--namespaces=other,{name}")],
                    "searches": [format!("{name}.svc.cluster.local")]})
            }),
        ] {
            assert_eq!(moved((group, kind), object("shop")), (object("lab"), vec![]), "{kind}");
        }
        // Ambiguous references are reported.
        let object = json!({"metadata": {"labels": {"team": "shop"}}, "namespaceSelector": {"matchLabels":
            {"team": "shop"}}, "args": ["-n", "shop"], "env": [{"name": "PLACE", "value": "shop"}]});
        let expected_notes = ["args[1]", "env[0].value", "namespaceSelector.matchLabels.team"];
        assert_eq!(
            moved(("apps", "Deployment"), object.clone()),
            (object, expected_notes.map(str::to_owned).to_vec())
        );
        let object = json!({"metadata": {"labels": {"team": "shop"}}});
        let expected_notes = vec!["metadata.labels.team".to_owned()];
        assert_eq!(moved(("", "Namespace"), object.clone()), (object, expected_notes));
    }

    #[test]
    fn kubernetes_what_is_mapped_by_key_is_reported() {
        let names = BTreeMap::from([("pay".to_owned(), "pay-2".to_owned())]);
        let variable = |name: &str| json!({"name": name, "value": "pay"});
        let variables = json!([variable("TEMPORAL_NAMESPACE"), variable("OTHER")]);
        let secret = json!({"metadata": {"namespace": "pay"}, "data": {"VAULT_NAMESPACE": STANDARD.encode("pay")}});
        for (kind, mut object, expected) in [
            ("Secret", secret, "data.VAULT_NAMESPACE"),
            (
                "Pod",
                json!({"metadata": {"namespace": "pay"}, "env": variables}),
                "TEMPORAL_NAMESPACE",
            ),
        ] {
            let notes = rewrite_namespaces(&KindName::new("", kind), &mut object, &names);
            assert_eq!(notes.by_key, [expected], "{object}");
        }
    }

    #[test]
    fn kubernetes_certificates_for_mapped_namespace_are_reported() {
        for (address, expected) in [("db.shop.svc", 1), ("shop.example.com", 0)] {
            // In a certificate, the name is between a length prefix and the next field.
            let inner = STANDARD.encode([b"\x30\x82", address.as_bytes(), b"0\xff"].concat());
            let text = format!("{CERTIFICATE}\n{inner}\n-----END CERTIFICATE-----\n");
            let secret =
                json!({"type": "kubernetes.io/tls", "data": {"tls.crt": STANDARD.encode(text)}});
            let (same, left) = moved(("", "Secret"), secret.clone());
            assert_eq!((same, left.len()), (secret, expected), "{left:?}");
        }
    }

    #[test]
    fn kubernetes_texts_in_annotations_and_secrets_are_rewritten() {
        let applied = |name: &str| {
            let text = format!("{}\n", json!({"metadata": {"namespace": name}}));
            json!({"metadata": {"annotations": {LAST_APPLIED: text}}})
        };
        assert_eq!(moved(("", "Service"), applied("shop")).0, applied("lab"));
        let secret = |text: &str| json!({"data": {"url": STANDARD.encode(text), "noise": "/wA="}});
        let after = moved(("", "Secret"), secret("redis://:pw@redis.shop.svc:6379"));
        assert_eq!(after, (secret("redis://:pw@redis.lab.svc:6379"), vec![]));
    }

    #[test]
    fn kubernetes_what_is_ambiguous_is_kept_and_reported() {
        for (text, is_reported) in [
            ("http://db.shop:5432", true),
            ("namespace: shop", true),
            ("sum(up{namespace=\"shop\"})", true),
            ("kubectl -n shop get pods", true),
            ("shop/basic-auth", true),
            ("request.namespace == 'shop'", true),
            ("the shop is open", false),
            ("shop", true),
            ("scrape:\n  names: [other, shop]\n", true),
            ("scrape:\n  names:\n    - shop\n", true),
            ("name: shop\nimage: web/shop:1", false),
            ("dns: shop.example.com", false),
            ("my-shop.svc", false),
            ("https://shop.example.com/", false),
        ] {
            let object = json!({"data": {"text": text}});
            let expected = if is_reported { vec!["data.text".to_owned()] } else { vec![] };
            assert_eq!(moved(("", "ConfigMap"), object.clone()), (object, expected), "{text}");
        }
    }
}
