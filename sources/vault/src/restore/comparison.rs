//! Compares the live state of a Vault with the backup. Performs no I/O.

use std::collections::BTreeMap;

use backup::restore::ReviewedState;
use vault_format::vault::{ConfigItem, InventoryChange, RestoreEffect};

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

/// Returns everything that restoring `backup` changes in `now`, apart from sealed namespaces.
/// Returns `None` if either could not be decrypted.
///
/// Mounts come first and routine items last, because text output shows only the first changes.
pub(super) fn changes<'s>(
    backup: &'s InspectedSnapshot,
    now: &'s InspectedSnapshot,
) -> Option<Vec<InventoryChange<'s>>> {
    let (backup, now) = (backup.opened.as_ref()?, now.opened.as_ref()?);
    let mut changes = backup.inventory.changes_to(&now.inventory);
    // If only the live namespace is sealed, or only the backed-up one, its items seem to be missing.
    changes.retain(|change| match change.effect {
        RestoreEffect::Delete => backup.catalog.sealed_namespace_of(change.path).is_none(),
        RestoreEffect::Create => now.catalog.sealed_namespace_of(change.path).is_none(),
        RestoreEffect::Overwrite => true,
    });
    changes.sort_by_key(|change| (!change.path.ends_with('/'), change.item.is_routine));
    Some(changes)
}

/// Verifies a restored Vault, to which clients may already be writing. Returns `None` if either
/// snapshot could not be decrypted.
pub(super) fn compare(
    backup: &InspectedSnapshot,
    now: &InspectedSnapshot,
) -> Option<SnapshotComparison> {
    let taken = now.outline.snapshot().archive.taken;
    let (backup, now) = (backup.opened.as_ref()?, now.opened.as_ref()?);
    let (backed_up, live) = (&backup.inventory, &now.inventory);
    let (backup, now) = (&backup.catalog, &now.catalog);
    let mut existing: BTreeMap<_, _> = records::all(now).collect();
    let mut verdict = SnapshotComparison::default();
    let is_kv =
        |path: &str| backup.mounts.iter().any(|of| of.path == path && of.kv_version.is_some());
    let is_system = |path: &str| {
        backup.mounts.iter().any(|of| of.path == path && of.engine.ends_with("system"))
    };
    for (path, record) in records::all(backup) {
        // The server rewrites its built-in policies, and deletes expired ones.
        let is_expired = |item: &ConfigItem| item.expires().is_some_and(|time| time <= taken);
        if backup.config_items.get(path).is_some_and(|item| item.is_built_in || is_expired(item)) {
            continue;
        }
        verdict.compared += 1;
        match existing.remove(path) {
            None => verdict.differing.push((path.to_owned(), "only in the backup")),
            Some(other) if other.mark == record.mark => {}
            // Only the time of a scheduled deletion has passed.
            Some(_)
                if backup.secrets.contains_key(path) && backed_up.mark(path) == live.mark(path) => {
            }
            Some(_) if backup.secrets.contains_key(path) || is_kv(path) => {
                verdict.differing.push((path.to_owned(), "differs"))
            }
            // Logins change entities, but not policies or roles.
            Some(_) if backup.config_items.get(path).is_some_and(|item| item.id.is_empty()) => {
                verdict.differing.push((path.to_owned(), "differs"))
            }
            // The policies in `sys/` have their own records.
            Some(_) if is_system(path) => {}
            Some(_) => verdict.moved.push(path.to_owned()),
        }
    }
    // Ignore extra mounts, because a newer Vault version adds its own.
    let more = existing.into_keys().filter(|path| now.secrets.contains_key(*path));
    verdict.differing.extend(more.map(|path| (path.to_owned(), "not in the backup")));
    verdict.differing.sort();
    Some(verdict)
}

/// Returns the data in `now` that restoring `backup` replaces, except routine items. Without the
/// unseal keys, it has one entry for `snapshot_path`.
pub(super) fn replaced_state(
    backup: &InspectedSnapshot,
    now: &InspectedSnapshot,
    snapshot_path: &str,
) -> ReviewedState {
    let mut state = ReviewedState::default();
    let Some(changes) = changes(backup, now) else {
        state.insert(snapshot_path.as_bytes(), &now.outline.versioned);
        return state;
    };
    for InventoryChange { path, effect, item } in changes {
        if effect != RestoreEffect::Create && !item.is_routine {
            state.insert(path.as_bytes(), &item.mark);
        }
    }
    state
}

/// Returns whether two snapshots have the same encrypted secret versions. Unlike other engines,
/// these do not change unless a client writes to them.
pub(super) fn is_same_ciphertext(backup: &InspectedSnapshot, now: &InspectedSnapshot) -> bool {
    backup.outline.versioned == now.outline.versioned
}

/// Returns whether two snapshots have the same data, apart from tokens and leases. If any of it
/// cannot be decrypted, the ciphertext must be identical.
pub(super) fn is_same_data(backup: &InspectedSnapshot, now: &InspectedSnapshot) -> bool {
    let is_readable =
        |of: &InspectedSnapshot| of.opened.as_ref().is_some_and(|of| of.catalog.unopened == 0);
    let data = |of: &InspectedSnapshot| of.outline.snapshot().data_fingerprint();
    let damaged =
        |of: &InspectedSnapshot| Vec::from_iter(of.damaged().iter().map(|it| it.key.clone()));
    (is_readable(backup) && is_readable(now) || data(backup) == data(now))
        && damaged(backup) == damaged(now)
        && backup.outline.rotated_namespaces(&now.outline).next().is_none()
        && changes(backup, now).is_none_or(|changes| changes.is_empty())
}
