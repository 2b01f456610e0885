//! Computes and validates the set of bundles that a changed backup requires.
//!
//! The set is the parent's bundles, minus the dropped ones, plus the added ones. Apart from config
//! bundles, it must contain exactly the manifest, its base, one key bundle and its wrapped keys.
//! The key bundle must be able to decrypt all of the data (B4).

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdSet;
use proto_types::{BundleId, BundleKind, DekId};

use super::PreparedCommit;
use crate::command::ChangedContent;
use crate::limits::{CONFIG_BUNDLES_MAX, DROPPED_MAX};
use crate::model::{BackupRow, BundleFacts, BundleRow, Limit, Refusal, Role, check_limit};
use crate::state::State;

pub(super) fn resolve(
    state: &State,
    parent: Option<&BackupRow>,
    content: &ChangedContent,
    rows: BTreeMap<BundleId, BundleRow>,
) -> Result<PreparedCommit, Refusal> {
    let (needs, dropped) = combine(state, parent, content, &rows)?;
    let view = RequiredBundleSet { state, rows: &rows, needs: &needs };
    let base = view.manifest(content.manifest)?;
    view.key_bundle(content.key_bundle)?;
    view.wraps(content.wraps, content.key_bundle)?;
    let used = [Some(content.manifest), base, Some(content.key_bundle), Some(content.wraps)];
    view.check_no_surplus(&used)?;
    view.check_keys_complete(content.key_bundle)?;
    Ok(PreparedCommit {
        manifest: content.manifest,
        base,
        key_bundle: content.key_bundle,
        wraps: content.wraps,
        dropped,
        needs,
        rows,
        statement: None,
    })
}

fn combine(
    state: &State,
    parent: Option<&BackupRow>,
    content: &ChangedContent,
    rows: &BTreeMap<BundleId, BundleRow>,
) -> Result<(OrdSet<BundleId>, Vec<BundleId>), Refusal> {
    check_limit(Limit::Dropped, content.dropped.prefixes().len(), DROPPED_MAX)?;
    let mut needs = parent.map_or_else(OrdSet::new, |parent| parent.needs.clone());
    let mut dropped = Vec::new();
    for prefix in content.dropped.prefixes() {
        let Some(bundle) = prefix.resolve(&needs) else {
            return Err(Refusal::DroppedUnknown { prefix: *prefix });
        };
        needs.remove(&bundle);
        dropped.push(bundle);
    }
    for bundle in rows.keys() {
        // A signed header is valid for one sequence number, so a stored bundle cannot be added
        // again.
        if state.bundle(bundle).is_some() {
            return Err(Refusal::BundleRepeated { bundle: *bundle });
        }
        needs.insert(*bundle);
    }
    dropped.sort_unstable();
    Ok((needs, dropped))
}

/// Looks up the required bundles in both the commit and the state.
struct RequiredBundleSet<'a> {
    state: &'a State,
    rows: &'a BTreeMap<BundleId, BundleRow>,
    needs: &'a OrdSet<BundleId>,
}

impl RequiredBundleSet<'_> {
    fn facts(&self, bundle: &BundleId) -> Option<&BundleFacts> {
        let row = self.rows.get(bundle).or_else(|| self.state.bundle(bundle));
        row.map(|row| row.facts.as_ref())
    }

    /// Returns the metadata of a required bundle, or a rejection if the backup lacks it.
    fn needed(&self, bundle: BundleId, role: Role) -> Result<&BundleFacts, Refusal> {
        let missing = Refusal::RoleMissing { role, bundle };
        if !self.needs.contains(&bundle) {
            return Err(missing);
        }
        self.facts(&bundle).ok_or(missing)
    }

    /// Validates the manifest and returns its base.
    fn manifest(&self, manifest: BundleId) -> Result<Option<BundleId>, Refusal> {
        let facts = self.needed(manifest, Role::Manifest)?;
        if facts.kind != BundleKind::Manifest || !self.rows.contains_key(&manifest) {
            return Err(Refusal::RoleWrong { role: Role::Manifest, bundle: manifest });
        }
        let Some(base) = facts.base else { return Ok(None) };
        let full = self.needed(base, Role::Base)?;
        // The parent's bundles already belong to this cluster. A manifest from this same commit
        // cannot be a base.
        let fits = full.kind == BundleKind::Manifest
            && full.base.is_none()
            && !self.rows.contains_key(&base);
        if fits {
            Ok(Some(base))
        } else {
            Err(Refusal::RoleWrong { role: Role::Base, bundle: base })
        }
    }

    fn key_bundle(&self, bundle: BundleId) -> Result<(), Refusal> {
        let facts = self.needed(bundle, Role::KeyBundle)?;
        if facts.kind == BundleKind::Key {
            Ok(())
        } else {
            Err(Refusal::RoleWrong { role: Role::KeyBundle, bundle })
        }
    }

    fn wraps(&self, bundle: BundleId, key_bundle: BundleId) -> Result<(), Refusal> {
        let facts = self.needed(bundle, Role::Wraps)?;
        if facts.kind == BundleKind::Wraps && facts.predecessor == Some(key_bundle) {
            Ok(())
        } else {
            Err(Refusal::RoleWrong { role: Role::Wraps, bundle })
        }
    }

    /// Checks that the number of config bundles is within the limit, and that every other bundle is
    /// in `used`.
    fn check_no_surplus(&self, used: &[Option<BundleId>]) -> Result<(), Refusal> {
        let mut configs = 0;
        for bundle in self.needs {
            if self.facts(bundle).is_some_and(|facts| facts.kind == BundleKind::Config) {
                configs += 1;
            } else if !used.contains(&Some(*bundle)) {
                return Err(Refusal::Surplus { bundle: *bundle });
            }
        }
        check_limit(Limit::ConfigBundles, configs, CONFIG_BUNDLES_MAX)
    }

    /// Enforces invariant B4: the key bundle contains every data key that encrypts the backup's
    /// blobs.
    fn check_keys_complete(&self, key_bundle: BundleId) -> Result<(), Refusal> {
        let held = self.facts(&key_bundle).map_or(&[][..], |facts| &facts.dek_ids);
        let encrypted_under: BTreeSet<DekId> = self
            .needs
            .iter()
            .filter_map(|bundle| self.facts(bundle))
            .filter(|facts| matches!(facts.kind, BundleKind::Config | BundleKind::Manifest))
            .flat_map(|facts| facts.dek_ids.iter().copied())
            .collect();
        let missing: Vec<&DekId> =
            encrypted_under.iter().filter(|dek| held.binary_search(dek).is_err()).collect();
        match missing.first() {
            None => Ok(()),
            Some(first) => Err(Refusal::KeysMissing {
                key_bundle,
                missing: missing.len() as u64,
                first: **first,
            }),
        }
    }
}
