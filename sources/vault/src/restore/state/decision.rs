//! Decides from the survey of the nodes what a full restore does, or why it is refused. Performs no
//! I/O.

use std::time::Duration;

use backup::restore::{ConflictPolicy, RestoreAction, RestoreError};
use backup::text::escape::plain;
use proto_types::Code;
use source_http::{ServerPlanEntry, refusal};
use vault_format::vault::VaultOutline;

use super::{EQUAL, compatibility};
use crate::api::product::ServerProduct;
use crate::restore::{preflight, seal_version};

/// The state of the target before the restore.
#[derive(Clone, Copy)]
pub(super) enum TargetFacts<'a> {
    Fresh,
    Begun,
    Sealed,
    Serving(LiveFacts<'a>),
}

/// The facts about a serving Vault.
#[derive(Clone, Copy)]
pub(super) struct LiveFacts<'a> {
    pub(super) outline: &'a VaultOutline,
    /// Whether this is the Vault that was backed up, if that is known.
    pub(super) is_same: Option<bool>,
    pub(super) changes_keys: bool,
    pub(super) has_same_data: bool,
    pub(super) read_timeout: Option<Duration>,
}

/// The contents of the unsealer's Secret, compared with the snapshot.
#[derive(Clone, Copy)]
pub(super) enum UnsealerKeys {
    Missing,
    Matching,
    Other,
}

/// The server software, as the nodes report it or the user states it.
#[derive(Default)]
pub(super) struct ServerVersions {
    /// Its version is empty if the listener redacts it.
    pub(super) product: Option<ServerProduct>,
    pub(super) known: Vec<ServerProduct>,
    /// Whether `known` covers every node.
    pub(super) is_complete: bool,
}

/// The inputs of [`decide`].
pub(super) struct RestoreFacts<'a> {
    pub(super) backup: &'a VaultOutline,
    /// Whether the backup is a safety file, whose data the servers have already run with.
    pub(super) is_safety_file: bool,
    pub(super) policy: ConflictPolicy,
    pub(super) target: TargetFacts<'a>,
    pub(super) versions: &'a ServerVersions,
    /// The reason why the available unseal keys do not unseal the snapshot.
    pub(super) key_error: Option<(Code, String)>,
    /// `None` if the restore cannot give the keys to an unsealer.
    pub(super) unsealer: Option<UnsealerKeys>,
    pub(super) saves_keys_to_file: bool,
    /// Whether a seal key that the user passed has decrypted the root key.
    pub(super) has_seal_key: bool,
}

/// The actions of a full restore, each with its reason.
pub(super) struct RestoreDecision {
    pub(super) snapshot: (RestoreAction, &'static str),
    pub(super) unsealer: Option<(RestoreAction, &'static str)>,
    /// Remarks for the snapshot's plan line.
    pub(super) remarks: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// Refuses a restore that could leave Vault unreadable, impossible to unseal or less restricted than
/// the backup, or for which that is unknown.
pub(super) fn decide(facts: &RestoreFacts<'_>) -> Result<RestoreDecision, RestoreError> {
    use RestoreAction::{Create, Skip, Unchanged};
    let RestoreFacts { backup, policy, versions, .. } = *facts;
    let live = if let TargetFacts::Serving(live) = facts.target { Some(live) } else { None };
    let same = live.filter(|live| live.is_same == Some(true));
    for product in versions.product.iter().chain(&versions.known) {
        compatibility::require_readable(backup, product)?;
    }
    let mut older = None;
    // Any node can become the active one.
    for product in versions.known.iter().filter(|_| !facts.is_safety_file) {
        compatibility::require_version(backup, same.map(|live| live.outline), product)?;
        older =
            older.or(compatibility::require_version(backup, None, product).err().map(|_| product));
    }
    let mut warnings = Vec::from_iter(older.map(|it| {
        format!(
            "a node runs the older version {}, and ignores the snapshot's newer settings while it is active, \
             including access restrictions",
            plain(&it.version)
        )
    }));
    let changes_keys = live.map_or(backup.seal.is_shamir(), |live| live.changes_keys);
    if changes_keys && let Some((code, error)) = &facts.key_error {
        let message = format!("no available keys can unseal the backup's snapshot: {error}");
        let remedy = "pass the unseal keys from the time of the snapshot with --vault-keys, or choose a \
                      complete backup";
        return Err(refusal(*code, message, remedy));
    }
    if changes_keys && same.is_some() && facts.unsealer.is_none() && !facts.saves_keys_to_file {
        let message = format!(
            "the backup uses different unseal keys (generation {}) than this Vault. After a \
             restore, Vault would keep running, but would require those keys at its next \
             restart; nothing was changed",
            backup.short_generation()
        );
        let remedy = "choose where to save the backup's unseal keys: in a new file with --keys-to, or in \
                      the unsealer's Secret with --app-binding";
        return Err(refusal(Code::KeyMissing, message, remedy).unchanged());
    }

    let by_policy = ServerPlanEntry::by_policy(policy);
    let unsealer = facts.unsealer.map(|keys| match keys {
        UnsealerKeys::Missing => (Create, "has no unseal keys"),
        UnsealerKeys::Matching => (Unchanged, "its unseal keys match the snapshot"),
        UnsealerKeys::Other => (by_policy, "its unseal keys do not match the snapshot"),
    });
    // An explicit overwrite always uploads the snapshot, because it also resets tokens.
    let may_be_equal = policy != ConflictPolicy::Overwrite
        && !changes_keys
        && unsealer.is_none_or(|it| it.0 == Unchanged);
    let (action, reason) = match facts.target {
        TargetFacts::Fresh => (Create, "no node is initialized"),
        TargetFacts::Begun => (Create, "initialized by an earlier restore that did not finish"),
        TargetFacts::Sealed => {
            (by_policy, "Vault is sealed, and will be unsealed first to save its current data")
        }
        TargetFacts::Serving(live) => match live.is_same {
            Some(false) => (by_policy, "a different Vault with existing data"),
            None => (by_policy, "an unidentified Vault with existing data"),
            Some(true) if may_be_equal && live.has_same_data => (Unchanged, EQUAL),
            Some(true) => (by_policy, "Vault has existing data"),
        },
    };
    let action = if unsealer.is_some_and(|it| it.0 == Skip) { Skip } else { action };

    let needs_version = !facts.is_safety_file && backup.newest_release().is_some();
    let is_unknown = versions.product.is_none() || needs_version && !versions.is_complete;
    if is_unknown && ![Skip, Unchanged].contains(&action) {
        let message = "cannot tell whether every node can load the snapshot, because not all report \
                       their version; nothing was changed";
        let remedy = "pass the oldest version that the nodes run, such as --vault-version 1.21 or \
                      --vault-version openbao-2.4";
        return Err(refusal(Code::InvalidArgument, message, remedy).unchanged());
    }
    let mut remarks = Vec::new();
    if action != Unchanged {
        let (generation, bytes) = (backup.short_generation(), backup.snapshot().archive.meta.size);
        remarks.extend(changes_keys.then(|| format!("unseal keys of generation {generation}")));
        remarks.extend(preflight::check_size(bytes, live.and_then(|live| live.read_timeout))?);
        if !backup.seal.is_shamir() && same.is_none() {
            warnings.push(format!("Vault will reject the snapshot unless it uses {}", backup.seal));
        }
        if !facts.has_seal_key {
            let live = live.map(|live| live.outline);
            warnings.extend(seal_version::check(backup, live, action.writes())?);
        }
    }
    let unsealer = unsealer.filter(|_| action != Skip);
    Ok(RestoreDecision { snapshot: (action, reason), unsealer, remarks, warnings })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn outline(name: &str) -> VaultOutline {
        let root = env!("CARGO_MANIFEST_DIR");
        let bytes = std::fs::read(format!("{root}/format/tests/fixtures/vault/{name}.snap"));
        vault_format::Snapshot::check(Arc::new(bytes.unwrap())).unwrap().vault(None).unwrap()
    }

    fn pick<T: Copy>(random: &mut fastrand::Rng, all: &[T]) -> T {
        all[random.usize(..all.len())]
    }

    fn random_versions(random: &mut fastrand::Rng) -> ServerVersions {
        let mut known = Vec::new();
        for _ in 0..random.usize(..3) {
            known.extend(ServerProduct::stated(pick(random, &["1.19", "1.21", "2.0"])));
        }
        let redacted = ServerProduct { is_openbao: false, version: String::new() };
        let product = known.first().cloned().or(random.bool().then_some(redacted));
        ServerVersions { product, is_complete: !known.is_empty() && random.u8(..4) > 0, known }
    }

    #[test]
    fn vault_full_restore_uploads_only_if_known_safe() {
        use ConflictPolicy::{Fail, Overwrite, Skip};
        use TargetFacts::{Begun, Fresh, Sealed, Serving};
        use UnsealerKeys::{Matching, Missing, Other};
        let outlines = ["vault-1.19.0", "vault-1.21.4", "transit-seal"].map(outline);
        let (mut uploads, mut refusals) = (0, 0);
        for seed in 0..4000 {
            let random = &mut fastrand::Rng::with_seed(seed);
            let (backup, versions) = (&outlines[random.usize(..3)], random_versions(random));
            let live = LiveFacts {
                outline: &outlines[random.usize(..3)],
                is_same: pick(random, &[None, Some(false), Some(true), Some(true)]),
                changes_keys: backup.seal.is_shamir() && random.bool(),
                has_same_data: random.bool(),
                read_timeout: None,
            };
            let facts = RestoreFacts {
                backup,
                is_safety_file: random.u8(..5) == 0,
                policy: pick(random, &[Fail, Skip, Overwrite, Overwrite]),
                target: pick(random, &[Fresh, Begun, Sealed, Serving(live), Serving(live)]),
                versions: &versions,
                key_error: (random.u8(..4) == 0).then(|| (Code::WrongKey, String::new())),
                unsealer: pick(random, &[None, None, Some(Missing), Some(Matching), Some(Other)]),
                saves_keys_to_file: random.bool(),
                has_seal_key: random.bool(),
            };
            let is_serving = matches!(facts.target, Serving(_));
            let is_same = is_serving && live.is_same == Some(true);
            let changes_keys = if is_serving { live.changes_keys } else { backup.seal.is_shamir() };
            let can_unseal = !changes_keys || facts.key_error.is_none();
            let keeps_keys =
                !(changes_keys && is_same) || facts.unsealer.is_some() || facts.saves_keys_to_file;
            let needed = backup.newest_release().filter(|_| !facts.is_safety_file);
            let loaded = live.outline.newest_release().filter(|_| is_same);
            let is_new_enough = |it: &ServerProduct| needed <= loaded.max(Some(it.release()));
            let can_load = versions.product.is_some()
                && (needed.is_none() || versions.is_complete)
                && versions.known.iter().all(is_new_enough);
            let is_safe = can_unseal && keeps_keys && can_load;

            let Ok(decision) = decide(&facts) else {
                // `seal_version` tests the further refusal of an auto-unsealed Vault.
                assert!(!is_safe || !backup.seal.is_shamir(), "seed {seed}");
                refusals += 1;
                continue;
            };
            let (action, unsealer) = (decision.snapshot.0, decision.unsealer.map(|it| it.0));
            let has_data = is_serving || matches!(facts.target, Sealed);
            if action.writes() {
                uploads += 1;
                assert!(is_safe, "seed {seed}");
                assert!(!has_data || facts.policy == Overwrite, "seed {seed}");
                assert!(!has_data || action == RestoreAction::Overwrite, "seed {seed}");
                assert_eq!(unsealer.is_some(), facts.unsealer.is_some(), "seed {seed}");
                assert_ne!(unsealer, Some(RestoreAction::Skip), "seed {seed}");
            } else {
                assert_ne!(facts.policy, Overwrite, "seed {seed}");
            }
            if action == RestoreAction::Unchanged {
                assert!(is_same && live.has_same_data && !changes_keys, "seed {seed}");
            }
            if [RestoreAction::Unchanged, RestoreAction::Skip].contains(&action) {
                assert!(!unsealer.is_some_and(RestoreAction::writes), "seed {seed}");
            }
        }
        assert!(uploads > 200 && refusals > 200, "{uploads} uploads, {refusals} refusals");
    }
}
