//! Matches user-supplied names against kinds and objects as `kubectl` does: by kind, plural or
//! short name, with or without the group.

use backup::patterns::Patterns;
use backup::source::ItemNameQuery;

use super::KindCatalog;
use crate::objects::name::ObjectName;

/// Returns whether the text names the object's kind, or the object as `TYPE/NAME`: `secret/db`,
/// `deployment.apps/web`.
pub(crate) fn matches_object(object: &ObjectName, text: &str, kinds: &KindCatalog) -> bool {
    let one = text.rsplit_once('/').filter(|(_, name)| *name == object.name);
    let is_kind = |text: &str| kinds.matches_kind(&object.kind, text);
    is_kind(text) || one.is_some_and(|(kind, _)| is_kind(kind))
}

/// Returns whether the name, in any supported spelling, refers to the object at `path`.
pub(crate) fn has_name(
    path: &[u8],
    ItemNameQuery { text, pattern, namespaces, kinds }: ItemNameQuery<'_>,
) -> bool {
    let Some(name) = ObjectName::parse(path) else { return false };
    let Some(kinds) = kinds.downcast_ref::<KindCatalog>() else { return false };
    let namespace = match &name.namespace {
        Some(namespace) => Some(namespace),
        None => Some(&name.name).filter(|_| name.kind.is("", "Namespace")),
    };
    let is_in = |wanted: &String| namespace == Some(wanted);
    if !namespaces.is_empty() && !namespaces.iter().any(is_in) {
        return false;
    }
    let is_kind = |text: &str| kinds.matches_kind(&name.kind, text);
    let is_of_group = |group: &str, kind: &str| is_kind(&format!("{group}/{kind}"));
    let is_name = |text: &str| matches_component(text, &name.name);
    let exists = |text: &str| namespace.is_some_and(|namespace| matches_component(text, namespace));
    let parts: Vec<&str> = text.split('/').collect();
    let name_matches = match parts[..] {
        [one] => is_kind(one) || is_name(one),
        [first, one] => {
            is_name(one) && (is_kind(first) || exists(first)) || is_of_group(first, one)
        }
        [first, second, one] => {
            is_name(one) && (is_of_group(first, second) || is_kind(first) && exists(second))
        }
        [group, kind, place, one] => is_name(one) && is_of_group(group, kind) && exists(place),
        _ => false,
    };
    name_matches || pattern.matches(&name.path())
}

/// Returns whether `part` equals `text` or matches it as a glob.
fn matches_component(text: &str, part: &str) -> bool {
    let is_match = || {
        let pattern = Patterns::new(&[format!("/{text}")]);
        pattern.is_ok_and(|pattern| pattern.matches(part.as_bytes()))
    };
    text == part || text.contains(['*', '?', '[']) && is_match()
}

/// Returns whether the text is the catch-all category `all` or `*`. In `kubectl`, `all` covers
/// workloads and Services, but no configuration, secrets or data.
pub fn is_category(text: &str) -> bool {
    ["all", "*"].iter().any(|category| text.eq_ignore_ascii_case(category))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KindName;

    #[test]
    fn kubernetes_kinds_match_kubectl_spellings() {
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
            assert_eq!(
                KindCatalog::default().matches_kind(&KindName::new(group, kind), text),
                expected,
                "{text} {kind}"
            );
        }
    }

    #[test]
    fn kubernetes_objects_match_kubectl_spellings() {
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
            assert_eq!(
                matches_object(&name, text, &KindCatalog::default()),
                expected,
                "{path} {text}"
            );
        }
        for (text, expected) in [("all", true), ("ALL", true), ("*", true), ("secret", false)] {
            assert_eq!(is_category(text), expected, "{text}");
        }
    }
}
