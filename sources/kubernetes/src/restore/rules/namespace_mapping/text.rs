//! Heuristics that decide whether a name in a string refers to a namespace, based on the
//! surrounding text and the field's key.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::NamespaceMap;

/// The label that holds every namespace's name.
pub(super) const NAME_LABEL: &str = "kubernetes.io/metadata.name";
/// Calico's equivalent of that label.
const CALICO_NAME_LABEL: &str = "projectcalico.org/name";
/// The label that users commonly set before Kubernetes added the automatic one.
pub(super) const LEGACY_NAME_LABEL: &str = "name";
pub(super) const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";

/// Returns whether a field, variable or flag with this name holds a namespace name.
pub(super) fn is_namespace_key(name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    // Matches `POD_NS`, `--ns` and `podNs`, but not `dns`.
    let is_short = lower.strip_suffix("ns").is_some_and(|before| {
        let (before, short) = name.split_at(before.len());
        !before.ends_with(|c: char| c.is_ascii_alphabetic())
            || short.starts_with('N') && before.ends_with(|c: char| c.is_ascii_lowercase())
    });
    lower.ends_with("namespace") || lower.ends_with("namespaces") || is_short
}

/// Returns whether a label holds a namespace's name. Some tools add a prefix to the label.
pub(super) fn is_name_label(label: &str) -> bool {
    label.ends_with(NAME_LABEL)
        || label.ends_with(CALICO_NAME_LABEL)
        || label.ends_with("namespace.labels.name")
}

/// Returns whether a key denotes the name of something other than a namespace.
pub(super) fn is_other_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.ends_with("name") && !name.contains("namespace")
}

/// Returns the whole-word occurrences of mapped names as `(offset, old, new)`, in text order.
pub(super) fn occurrences<'a>(
    text: &str,
    names: &'a NamespaceMap,
) -> Vec<(usize, &'a str, &'a str)> {
    let is_of_name = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let mut found = Vec::new();
    let lowercase = text.to_ascii_lowercase();
    for (from, to) in names {
        let stands_alone = |place: &usize| {
            let (before, after) = (&text[..*place], &text[*place + from.len()..]);
            // Only DNS names are case-insensitive.
            (text[*place..].starts_with(from.as_str()) || starts_with_domain(after, "svc"))
                && !before.ends_with(is_of_name)
                && !after.starts_with(is_of_name)
        };
        let places = lowercase.match_indices(from.as_str()).map(|(place, _)| place);
        found.extend(places.filter(stands_alone).map(|place| (place, from.as_str(), to.as_str())));
    }
    found.sort_unstable();
    found
}

/// Returns whether a string contains only names or name patterns.
pub(super) fn is_list(text: &str) -> bool {
    let is_of_list = |c: char| c.is_ascii_alphanumeric() || " \t\n-*,;|[]\"'".contains(c);
    text.chars().all(is_of_list)
}

/// Returns whether a string contains a PEM certificate for a Service in a mapped namespace.
pub(super) fn has_certificate_for(text: &str, names: &NamespaceMap) -> bool {
    text.split(CERTIFICATE).skip(1).any(|rest| {
        let body = rest.split("-----").next().unwrap_or_default();
        let body: String = body.split_whitespace().collect();
        let certificate = STANDARD.decode(body).unwrap_or_default();
        // DNS names appear as plain text in the DER encoding.
        let certificate = String::from_utf8_lossy(&certificate);
        let is_address = |(place, from, _): &(usize, &str, &str)| {
            certificate[..*place].ends_with('.')
                && certificate[place + from.len()..].starts_with(".svc")
        };
        occurrences(&certificate, names).iter().any(is_address)
    })
}

/// Returns whether the name between `before` and `after` is definitely a namespace: in a Service or
/// Pod DNS name, a ServiceAccount name, an API path or a flag.
pub(super) fn is_definite_reference(before: &str, after: &str) -> bool {
    starts_with_domain(after, "svc")
        || before.ends_with('.') && starts_with_domain(after, "pod")
        || before.ends_with("system:serviceaccount:") && after.starts_with(':')
        || before.ends_with("system:serviceaccounts:")
        || before.ends_with("/namespaces/")
        || before.ends_with("/ns/") && (after.starts_with("/sa/") || after == "/*")
        || is_namespace_flag(before)
}

/// Returns whether the text before a name is only a namespace flag, such as
/// `--watch-namespaces=one,`.
fn is_namespace_flag(before: &str) -> bool {
    before.split_once('=').is_some_and(|(name, others)| {
        let is_one = name.starts_with('-') && !name.contains(char::is_whitespace);
        is_one && is_namespace_key(name) && is_list(others)
    })
}

/// Returns whether the text compares the namespace name label with what follows: `LABEL == 'one'`,
/// `LABEL in {'one'`, `LABEL: one`. A namespace selector may also use the legacy `name` label.
pub(super) fn is_label_comparison(before: &str, selects_namespaces: bool) -> bool {
    let signs = ['=', '!', ':', ' ', '"', '\'', '\\'];
    let list = before.rsplit_once(['{', '(']).filter(|(_, others)| is_list(others));
    let label = match list.and_then(|(label, _)| label.trim_end().strip_suffix(" in")) {
        Some(label) => label.trim_end().trim_end_matches(" not").trim_end(),
        None => before.trim_end_matches(signs),
    };
    let is_old = || label == LEGACY_NAME_LABEL || label.ends_with(" name");
    label.len() < before.len() && (is_name_label(label) || selects_namespaces && is_old())
}

/// Returns whether the name between `before` and `after` is a whole value or list element,
/// including inside an embedded file.
pub(super) fn is_value(before: &str, after: &str) -> bool {
    let quotes = ['"', '\'', '\\'];
    let before = before.trim_end_matches(quotes).trim_end_matches([' ', '\t']);
    let after = after.trim_start_matches(quotes).trim_start_matches([' ', '\t']);
    let field = before.trim_end_matches([':', '=', ' ', '"', '\'']);
    let field = field.rsplit(|c: char| !c.is_ascii_alphanumeric() && !"._-/".contains(c)).next();
    let is_field = before.ends_with([':', '=']) && !field.is_some_and(is_other_name);
    let line = before.strip_suffix('-').map_or(before, |line| line.trim_end_matches([' ', '\t']));
    (line.is_empty() || is_field || line.ends_with(['[', ',', '\n']))
        && (after.is_empty() || after.starts_with([',', ']', '}', '\n', '\r', '#']))
}

/// Returns whether the name may be a namespace: it follows a namespace keyword, ends a short DNS
/// name, or precedes `/NAME`.
pub(super) fn is_possible_reference(before: &str, after: &str) -> bool {
    let word = before.trim_end_matches([' ', '=', ':', '"', '\'', '[', '~', '\\']);
    let is_after_word =
        word.len() < before.len() && (is_namespace_key(word) || word.ends_with("-n"));
    let is_short_address = before.ends_with('.')
        && before[..before.len() - 1].ends_with(|c: char| c.is_ascii_alphanumeric())
        && !after.starts_with('.');
    let is_reference = (before.is_empty() || before.ends_with('=')) && after.starts_with('/');
    is_after_word || is_short_address || is_reference
}

/// Returns whether text starts with a dot and a DNS label. The dot may be escaped for a regular expression.
fn starts_with_domain(text: &str, label: &str) -> bool {
    let rest = text.trim_start_matches('\\').strip_prefix('.').or(text.strip_prefix("[.]"));
    let first =
        rest.and_then(|it| it.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next());
    first.is_some_and(|it| it.eq_ignore_ascii_case(label))
}
