//! Recognizes container image references, and replaces their prefixes.

const DOCKER_HUB: &str = "docker.io";
const DOCKER_HUB_ALIASES: [&str; 4] =
    [DOCKER_HUB, "index.docker.io", "registry-1.docker.io", "registry.hub.docker.com"];

fn is_reference_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || "._-/:@".contains(character)
}

fn is_registry(component: &str) -> bool {
    component.contains(['.', ':']) || component == "localhost"
}

/// Returns whether the text has the form of an image reference, unlike a URL or an absolute path.
pub(super) fn is_reference(text: &str) -> bool {
    text.chars().all(is_reference_character)
        && text.split('/').all(|it| it.starts_with(|first: char| first.is_ascii_alphanumeric()))
}

/// Returns whether the text is an image reference that names its registry.
pub(super) fn is_qualified(text: &str) -> bool {
    text.split_once('/').is_some_and(|(first, _)| is_registry(first)) && is_reference(text)
}

/// Returns the fully qualified references within a text.
pub(super) fn qualified_in(text: &str) -> impl Iterator<Item = &str> {
    text.split(|it: char| !is_reference_character(it)).filter(|it| is_qualified(it))
}

/// Returns the form that a container runtime pulls, such as `docker.io/library/nginx` for `nginx`.
fn canonical(image: &str) -> String {
    let path = match image.split_once('/') {
        Some((first, path)) if DOCKER_HUB_ALIASES.contains(&first) => path,
        Some((first, _)) if is_registry(first) => return image.to_owned(),
        _ => image,
    };
    let library = if path.contains('/') { "" } else { "library/" };
    format!("{DOCKER_HUB}/{library}{path}")
}

/// Returns the canonical prefixes that `prefix` can mean. On Docker Hub, a single name is an
/// organization or an official image.
fn meanings(prefix: &str) -> Vec<String> {
    let (first, path) = prefix.split_once('/').unwrap_or((prefix, ""));
    match (DOCKER_HUB_ALIASES.contains(&first), is_registry(first)) {
        (true, _) if path.is_empty() => vec![DOCKER_HUB.to_owned()],
        (true, _) => vec![format!("{DOCKER_HUB}/{path}"), canonical(prefix)],
        (false, true) => vec![prefix.to_owned(), canonical(prefix)],
        (false, false) => vec![format!("{DOCKER_HUB}/{prefix}"), canonical(prefix)],
    }
}

/// Returns the rest of an image reference, if `prefix` matches whole leading components.
pub(super) fn strip_prefix(image: &str, prefix: &str) -> Option<String> {
    if image.is_empty() {
        return None;
    }
    let is_boundary = |rest: &&str| {
        rest.is_empty()
            || rest.starts_with(['/', '@'])
            || rest.starts_with(':') && !rest.contains('/')
    };
    let (image, meanings) = (canonical(image), meanings(prefix.trim_end_matches('/')));
    let rests =
        meanings.iter().filter_map(|it| image.strip_prefix(it.as_str()).filter(is_boundary));
    rests.min_by_key(|rest| rest.len()).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    #[test]
    fn image_prefixes_match_whole_components() {
        for (image, prefix, expected) in [
            ("old.io/team/web:1", "old.io/", Some("/team/web:1")),
            ("old.io/web@sha256:0", "old.io/web", Some("@sha256:0")),
            ("old.io:5000/web", "old.io:5000", Some("/web")),
            ("nginx:1", "docker.io", Some("/library/nginx:1")),
            ("nginx:1", "nginx:1", Some("")),
            ("docker.io/nginx:1", "index.docker.io", Some("/library/nginx:1")),
            ("index.docker.io/library/nginx:1", "nginx", Some(":1")),
            ("registry-1.docker.io/team/web", "docker.io/team", Some("/web")),
            ("team/web", "team", Some("/web")),
            ("old.io/teams/web", "old.io/team", None),
            ("old.io:5000/web", "old.io", None),
            ("localhost/web", "docker.io", None),
            ("", "docker.io", None),
        ] {
            assert_eq!(super::strip_prefix(image, prefix).as_deref(), expected, "{image} {prefix}");
        }
    }
}
