//! Compares the live state of a Vault with the backup. Performs no I/O.

use std::collections::BTreeMap;

use point::restore::ReviewedState;

use super::super::records;
use super::preflight::InspectedSnapshot;

/// Differences between two decrypted snapshots.
#[derive(Default)]
pub(super) struct SnapshotComparison {
    /// Paths of the secrets and mounts that differ, each with a description.
    pub(super) differing: Vec<(String, &'static str)>,
    /// Changed mounts of non-KV engines, which write data on their own.
    pub(super) moved: Vec<String>,
    pub(super) compared: u64,
}

/// Compares two snapshots. Returns `None` if either could not be decrypted.
pub(super) fn compare(
    past: &InspectedSnapshot,
    now: &InspectedSnapshot,
) -> Option<SnapshotComparison> {
    let (past, now) = (&past.opened.as_ref()?.catalog, &now.opened.as_ref()?.catalog);
    let mut there: BTreeMap<_, _> = records::all(now).collect();
    let mut verdict = SnapshotComparison::default();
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
            // Logins change entities, but not policies or roles.
            Some(_) if past.config_items.get(path).is_some_and(|item| item.id.is_empty()) => {
                verdict.differing.push((path.to_owned(), "differs"))
            }
            Some(_) => verdict.moved.push(path.to_owned()),
        }
    }
    // Ignore extra mounts, because a newer Vault version adds its own.
    let more = there.into_keys().filter(|path| now.secrets.contains_key(*path));
    verdict.differing.extend(more.map(|path| (path.to_owned(), "not in the backup")));
    verdict.differing.sort();
    Some(verdict)
}

/// Returns the data in `now` that restoring `past` replaces, except the data that logins and
/// secrets engines change automatically. Without the unseal keys, it has one entry for `snapshot_path`.
pub(super) fn replaced_state(
    past: &InspectedSnapshot,
    now: &InspectedSnapshot,
    snapshot_path: &str,
) -> ReviewedState {
    let mut state = ReviewedState::default();
    let Some(live) = now.opened.as_ref().map(|opened| &opened.catalog) else {
        state.insert(snapshot_path.as_bytes(), &now.outline.versioned);
        return state;
    };
    let backed_up = past.opened.iter().flat_map(|opened| records::all(&opened.catalog));
    let backed_up: BTreeMap<_, _> = backed_up.map(|(path, record)| (path, record.mark)).collect();
    for (path, record) in records::all(live) {
        let item = live.config_items.get(path);
        if live.secrets.contains_key(path) || item.is_some_and(|item| item.id.is_empty()) {
            if backed_up.get(path) != Some(&record.mark) {
                state.insert(path.as_bytes(), &record.mark);
            }
        } else if item.is_none() && !backed_up.contains_key(path) {
            // Only the existence of a mount counts.
            state.insert(path.as_bytes(), &[]);
        }
    }
    state
}

/// Returns whether two snapshots have the same encrypted secret versions. Unlike other engines,
/// these do not change unless a client writes to them.
pub(super) fn is_same_ciphertext(past: &InspectedSnapshot, now: &InspectedSnapshot) -> bool {
    past.outline.versioned == now.outline.versioned
}

/// Returns whether two snapshots have the same data, apart from tokens and leases.
pub(super) fn is_same_data(past: &InspectedSnapshot, now: &InspectedSnapshot) -> bool {
    let mounts = |of: &InspectedSnapshot| of.opened.as_ref().map(|of| of.catalog.mounts.len());
    let data = |of: &InspectedSnapshot| of.outline.snapshot().data_fingerprint();
    data(past) == data(now)
        && compare(past, now).is_none_or(|verdict| {
            verdict.differing.is_empty() && verdict.moved.is_empty() && mounts(past) == mounts(now)
        })
}
