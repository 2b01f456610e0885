//! How the state that a Vault has differs from the point's. Pure.

use super::super::records;
use super::preflight::Seen;

/// What differs, where keys showed both.
#[derive(Default)]
pub(super) struct Verdict {
    /// Secrets and mounts by their paths, each with how.
    pub(super) differing: Vec<(String, &'static str)>,
    /// Mounts of other engines that hold something else. Those write by themselves.
    pub(super) moved: Vec<String>,
    pub(super) compared: u64,
}

/// `None` where the keys of one of them are not at hand.
pub(super) fn compare(past: &Seen, now: &Seen) -> Option<Verdict> {
    let (past, now) = (&past.opened.as_ref()?.catalog, &now.opened.as_ref()?.catalog);
    let mut there: std::collections::BTreeMap<_, _> = records::all(now).collect();
    let mut verdict = Verdict::default();
    let is_kv =
        |path: &str| past.mounts.iter().any(|of| of.path == path && of.kv_version.is_some());
    for (path, record) in records::all(past) {
        verdict.compared += 1;
        match there.remove(path) {
            None => verdict.differing.push((path.to_owned(), "only in the backup")),
            Some(other) if other.mark == record.mark => {}
            Some(_) if past.secrets.contains_key(path) || is_kv(path) => {
                verdict.differing.push((path.to_owned(), "differs"))
            }
            Some(_) => verdict.moved.push(path.to_owned()),
        }
    }
    // A newer Vault mounts things of its own.
    let more = there.into_keys().filter(|path| now.secrets.contains_key(*path));
    verdict.differing.extend(more.map(|path| (path.to_owned(), "not in the backup")));
    verdict.differing.sort();
    Some(verdict)
}

/// Whether two states have the same sealed root key and the same sealed versions of secrets: all that one sees without
/// keys.
pub(super) fn is_same_sealed(past: &Seen, now: &Seen) -> bool {
    (&past.outline.generation, past.outline.versioned)
        == (&now.outline.generation, now.outline.versioned)
}
