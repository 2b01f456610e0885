//! What people call a kind of objects, or one of them: as `kubectl` takes it, by its kind, plural or
//! short name, with its group or without. Pure.

use super::name::{KindName, ObjectName};
use crate::patterns::Patterns;
use crate::sources::Name;

/// The short names that Kubernetes gives its own kinds.
const SHORT: [(&str, &str, &[&str]); 30] = [
    ("", "ConfigMap", &["cm"]),
    ("", "Endpoints", &["ep"]),
    ("", "Event", &["ev"]),
    ("", "LimitRange", &["limits"]),
    ("", "Namespace", &["ns"]),
    ("", "Node", &["no"]),
    ("", "PersistentVolume", &["pv"]),
    ("", "PersistentVolumeClaim", &["pvc"]),
    ("", "Pod", &["po"]),
    ("", "ReplicationController", &["rc"]),
    ("", "ResourceQuota", &["quota"]),
    ("", "Service", &["svc"]),
    ("", "ServiceAccount", &["sa"]),
    ("apiextensions.k8s.io", "CustomResourceDefinition", &["crd", "crds"]),
    ("apps", "DaemonSet", &["ds"]),
    ("apps", "Deployment", &["deploy"]),
    ("apps", "ReplicaSet", &["rs"]),
    ("apps", "StatefulSet", &["sts"]),
    ("autoscaling", "HorizontalPodAutoscaler", &["hpa"]),
    ("batch", "CronJob", &["cj"]),
    ("certificates.k8s.io", "CertificateSigningRequest", &["csr"]),
    ("gateway.networking.k8s.io", "Gateway", &["gtw"]),
    ("gateway.networking.k8s.io", "GatewayClass", &["gc"]),
    ("networking.k8s.io", "Ingress", &["ing"]),
    ("networking.k8s.io", "IPAddress", &["ip"]),
    ("networking.k8s.io", "NetworkPolicy", &["netpol"]),
    ("policy", "PodDisruptionBudget", &["pdb"]),
    ("scheduling.k8s.io", "PriorityClass", &["pc"]),
    ("storage.k8s.io", "StorageClass", &["sc"]),
    ("storage.k8s.io", "VolumeAttributesClass", &["vac"]),
];

/// Whether a text names this kind: `Secret`, `secrets`, `apps/Deployment`, `deploy`,
/// `deployments.apps`, `deployments.v1.apps`, `apps/v1/Deployment`.
pub(crate) fn is_called(kind: &KindName, text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let (group, name) = match text.rsplit_once('/') {
        Some((group, name)) => (Some(without_version(group, '/')), name),
        None => match text.split_once('.') {
            Some((name, group)) => (Some(without_version(group, '.')), name),
            None => (None, text.as_str()),
        },
    };
    let is_group = |group: &str| match group {
        "" | "core" => kind.group.is_empty(),
        group => kind.group.eq_ignore_ascii_case(group),
    };
    group.is_none_or(is_group) && is_name(kind, name)
}

/// Whether a text names this kind, or as `TYPE/NAME` this object: `secret/db`, `deployment.apps/web`.
pub(crate) fn is_called_by(object: &ObjectName, text: &str) -> bool {
    let one = text.rsplit_once('/').filter(|(_, name)| *name == object.name);
    is_called(&object.kind, text) || one.is_some_and(|(kind, _)| is_called(&object.kind, kind))
}

/// Whether the object at a path has this name, in any of the ways in which people write one.
pub(super) fn has_name(path: &[u8], Name { text, pattern, namespaces }: Name<'_>) -> bool {
    let Some(name) = ObjectName::parse(path) else { return false };
    let namespace = match &name.namespace {
        Some(namespace) => Some(namespace),
        None => Some(&name.name).filter(|_| name.kind.is("", "Namespace")),
    };
    let is_in = |wanted: &String| namespace == Some(wanted);
    if !namespaces.is_empty() && !namespaces.iter().any(is_in) {
        return false;
    }
    let is_kind = |text: &str| is_called(&name.kind, text);
    let is_of_group = |group: &str, kind: &str| is_kind(&format!("{group}/{kind}"));
    let is_name = |text: &str| is_part(text, &name.name);
    let is_there = |text: &str| namespace.is_some_and(|namespace| is_part(text, namespace));
    let parts: Vec<&str> = text.split('/').collect();
    let is_called_so = match parts[..] {
        [one] => is_kind(one) || is_name(one),
        [first, one] => {
            is_name(one) && (is_kind(first) || is_there(first)) || is_of_group(first, one)
        }
        [first, second, one] => {
            is_name(one) && (is_of_group(first, second) || is_kind(first) && is_there(second))
        }
        [group, kind, place, one] => is_name(one) && is_of_group(group, kind) && is_there(place),
        _ => false,
    };
    is_called_so || pattern.matches(&name.path())
}

/// Whether a part of a name is what was written, which may be a pattern.
fn is_part(text: &str, part: &str) -> bool {
    let is_match = || {
        let pattern = Patterns::new(&[format!("/{text}")]);
        pattern.is_ok_and(|pattern| pattern.matches(part.as_bytes()))
    };
    text == part || text.contains(['*', '?', '[']) && is_match()
}

/// Whether a text stands for kinds of all sorts: `kubectl` means those that run something and are reached by it, and
/// none that holds a configuration, a password or data.
#[must_use]
pub fn is_category(text: &str) -> bool {
    ["all", "*"].iter().any(|category| text.eq_ignore_ascii_case(category))
}

/// A group without the version that `kubectl` may have before it, and manifests behind it.
fn without_version(group: &str, separator: char) -> &str {
    let is_version = |part: &str| {
        let number = part.strip_prefix('v');
        number.is_some_and(|number| number.starts_with(|c: char| c.is_ascii_digit()))
            && !part.contains(separator)
    };
    if is_version(group) {
        return "";
    }
    match separator {
        '/' => {
            group.split_once('/').filter(|(_, version)| is_version(version)).map_or(group, |p| p.0)
        }
        _ => {
            group.split_once('.').filter(|(version, _)| is_version(version)).map_or(group, |p| p.1)
        }
    }
}

fn is_name(kind: &KindName, name: &str) -> bool {
    let single = kind.kind.to_ascii_lowercase();
    let is_plural = || {
        let stem = name.strip_suffix("ies").map(|stem| format!("{stem}y"));
        name.strip_suffix('s') == Some(&single)
            || name.strip_suffix("es") == Some(&single)
            || stem.as_ref() == Some(&single)
    };
    let is_short =
        || SHORT.iter().any(|(group, of, short)| kind.is(group, of) && short.contains(&name));
    name == single || is_plural() || is_short()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_kinds_are_called_as_kubectl_takes_them() {
        for (group, kind, text, expected) in [
            ("", "Secret", "Secret", true),
            ("", "Secret", "secrets", true),
            ("", "Secret", "core/Secret", true),
            ("", "Secret", "v1/Secret", true),
            ("", "Secret", "apps/Secret", false),
            ("", "Secret", "secret.example.com", false),
            ("", "ConfigMap", "cm", true),
            ("example.com", "ConfigMap", "cm", false),
            ("apps", "Deployment", "deploy", true),
            ("apps", "Deployment", "Deployment.apps", true),
            ("apps", "Deployment", "deployments.v1.apps", true),
            ("apps", "Deployment", "apps/v1/deployments", true),
            ("apps", "Deployment", "apps/Deployment", true),
            ("networking.k8s.io", "Ingress", "ingresses", true),
            ("networking.k8s.io", "NetworkPolicy", "networkpolicies.networking.k8s.io", true),
            ("", "Endpoints", "endpoints", true),
            ("cert-manager.io", "Certificate", "certificates.cert-manager.io", true),
            ("", "Service", "s", false),
            ("", "Service", "", false),
        ] {
            assert_eq!(is_called(&KindName::new(group, kind), text), expected, "{text} {kind}");
        }
    }

    #[test]
    fn kubernetes_objects_are_called_as_kubectl_takes_them() {
        for (path, text, expected) in [
            ("core/Secret/shop/db", "secret/db", true),
            ("core/Secret/shop/db", "secrets/db", true),
            ("core/Secret/shop/db", "secret", true),
            ("core/Secret/shop/db", "core/Secret", true),
            ("core/Secret/shop/db", "secret/other", false),
            ("core/ConfigMap/shop/db", "secret/db", false),
            ("apps/Deployment/shop/web", "deployment.apps/web", true),
            ("apps/Deployment/shop/web", "apps/v1/Deployment/web", true),
            ("apps/Deployment/shop/web", "deploy/web", true),
            ("core/Namespace/shop", "ns/shop", true),
        ] {
            let name = ObjectName::parse(path.as_bytes()).unwrap();
            assert_eq!(is_called_by(&name, text), expected, "{path} {text}");
        }
        for (text, expected) in [("all", true), ("ALL", true), ("*", true), ("secret", false)] {
            assert_eq!(is_category(text), expected, "{text}");
        }
    }
}
