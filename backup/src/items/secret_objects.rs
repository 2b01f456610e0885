//! Decides which Kubernetes objects are secret. Everything that displays, compares, exports or
//! stores objects uses this rule, including targets that know nothing else about Kubernetes.

/// The name prefix of the objects in which Helm records a release.
pub const HELM_RECORD_PREFIX: &str = "sh.helm.release.v1.";

/// Returns whether the object at this item path is a Secret, or a Helm release record in a
/// ConfigMap, which contains the release's values and Secrets.
///
/// The rule uses only the path, so that it also applies to backups from older agents.
pub fn is_secret_object(path: &[u8]) -> bool {
    path.starts_with(b"core/Secret/") || path.starts_with(b"core/ConfigMap/") && has_helm_name(path)
}

/// Returns the release and the revision, if the object at this item path is a Helm release record.
pub fn helm_revision(path: &[u8]) -> Option<(&str, u64)> {
    let name = str::from_utf8(path).ok().filter(|_| is_secret_object(path))?.rsplit('/').next()?;
    let (release, revision) = name.strip_prefix(HELM_RECORD_PREFIX)?.rsplit_once(".v")?;
    Some((release, revision.parse().ok()?))
}

fn has_helm_name(path: &[u8]) -> bool {
    let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    name.starts_with(HELM_RECORD_PREFIX.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_and_helm_records_are_secret() {
        for (path, expected) in [
            ("core/Secret/shop/db", true),
            ("core/ConfigMap/shop/sh.helm.release.v1.web.v2", true),
            ("core/ConfigMap/shop/web", false),
            ("example.com/Secret/shop/db", false),
        ] {
            assert_eq!(is_secret_object(path.as_bytes()), expected, "{path}");
        }
    }
}
