//! Recovery key rotation.
//!
//! Wrapped keys that are encrypted with the previous recovery key are replaced one file at a time.
//! They are the only part of a backup that may be replaced (B3), because the key bundle stays the
//! same.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdSet;
use proto_types::{BundleId, ClusterId, RecoverySuccession, SigningPublicKey};

use crate::command::{ReplaceWraps, RotateRecovery};
use crate::handlers::bundles::{bucket, leases};
use crate::handlers::commit;
use crate::handlers::context::ApplyContext;
use crate::levels::SNAPSHOT_KEYS_LEVEL;
use crate::limits::AUTHORITY_KEY_BYTES_MAX;
use crate::model::{
    Authority, BackupRow, BundleRow, Field, FormerRecoveryKeyRow, KeysProblem, LeaseEnd, ObjectRow,
    Outcome, Refusal, ReplacedWraps, keys_refused,
};
use crate::state::State;
use crate::state::access::keys::current_key_generation;
use crate::state::preconditions::{require_cluster, require_fleet};

/// Maximum number of former recovery keys, which is ample for yearly rotation.
const FORMER_KEYS_MAX: usize = 256;
/// Number of kept files per key bundle at which no more are kept, so that an agent cannot fill the
/// disks by replacing its keys repeatedly.
const REPLACED_WRAPS_MAX: usize = 16;

pub(super) fn begin(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: &RotateRecovery,
) -> Result<Outcome, Refusal> {
    let fleet = require_fleet(state)?;
    let last = state.keys.former.last();
    if fleet.recovery == command.successor && last.is_some_and(|f| f.signature == command.signature)
    {
        return Ok(Outcome::RecoveryRotated { generation: current_key_generation(state) });
    }
    if last.is_some_and(|former| !former.finished) {
        return Err(keys_refused(KeysProblem::RotationUnderWay));
    }
    let keys = state.keys.former.iter().map(|former| former.key).chain([fleet.recovery]);
    if command.successor.hpke == [0; 32]
        || command.successor.signing == [0; 32]
        || keys.into_iter().any(|key| key == command.successor)
    {
        return Err(Refusal::InvalidField { field: Field::PublicKey });
    }
    let succession = RecoverySuccession {
        fleet: fleet.id,
        former: fleet.recovery.fingerprint(),
        hpke: command.successor.hpke,
        signing: command.successor.signing,
    };
    let signer = SigningPublicKey::from_bytes(fleet.recovery.signing);
    if !succession.is_signed_by(&signer, &command.signature) {
        return Err(keys_refused(KeysProblem::NotSignedByFormer));
    }
    if state.keys.former.len() >= FORMER_KEYS_MAX {
        return Err(keys_refused(KeysProblem::TooMany));
    }
    let encrypted = &command.sealed_root_key;
    let authority = match state.authority() {
        None if encrypted.is_empty() => None,
        Some(existing) if (1..=AUTHORITY_KEY_BYTES_MAX).contains(&encrypted.len()) => {
            let root_certificate = existing.root_certificate.clone();
            Some(Arc::new(Authority { root_certificate, sealed_root_key: encrypted.clone() }))
        }
        Some(_) | None => return Err(Refusal::InvalidField { field: Field::Authority }),
    };
    let mut next = fleet.clone();
    let former = FormerRecoveryKeyRow {
        key: fleet.recovery,
        signature: command.signature,
        since: context.now,
        finished: false,
        awaits_snapshot: None,
    };
    next.recovery = command.successor;
    state.fleet = Some(Arc::new(next));
    state.keys.former.push_back(Arc::new(former));
    // The attestations refer to shares of the previous key.
    state.keys.attests.clear();
    if authority.is_some() {
        state.authority = authority;
    }
    Ok(Outcome::RecoveryRotated { generation: current_key_generation(state) })
}

pub(super) fn replace(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &ReplaceWraps,
) -> Result<Outcome, Refusal> {
    let cluster = require_cluster(state, &command.cluster)?;
    let fleet = require_fleet(state)?;
    let backups: Vec<Arc<BackupRow>> = state
        .backups
        .range((cluster.id, proto_types::Sequence::new(0))..)
        .take_while(|((of, _), _)| *of == cluster.id)
        .map(|(_, backup)| backup.clone())
        .collect();
    let old: BTreeSet<BundleId> = backups
        .iter()
        .filter(|backup| backup.key_bundle == command.key_bundle)
        .map(|backup| backup.wraps)
        .collect();
    if old.contains(&command.wraps.id) {
        return Ok(Outcome::KeysNoted { new: false });
    }
    if old.is_empty() {
        return Err(keys_refused(KeysProblem::WrapsUnknown));
    }
    if !command.wraps.carried.is_empty() {
        return Err(Refusal::InvalidField { field: Field::Inline });
    }
    let facts = commit::wraps_facts(state, fleet, cluster, command.key_bundle, &command.wraps)?;
    if state.bundle(&command.wraps.id).is_some() {
        return Err(Refusal::BundleRepeated { bundle: command.wraps.id });
    }
    let lease = state.upload(&command.lease).ok_or(Refusal::LeaseGone { lease: command.lease })?;
    if lease.cluster != cluster.id {
        return Err(Refusal::LeaseOfAnother { lease: command.lease });
    }
    // Active readers already have the IDs of the backup's files, so those files must remain (B2).
    let in_use = state.reads.values().any(|lease| old.iter().any(|id| lease.pinned.contains(id)));
    if in_use {
        return Err(keys_refused(KeysProblem::WrapsInUse));
    }
    let mut row = BundleRow {
        facts: Arc::new(facts),
        holders: command.wraps.holders.iter().copied().collect(),
        backups: 0,
        object: None,
        in_log: false,
        read_fails: false,
    };
    if row.holders.len() != command.wraps.holders.len() {
        return Err(Refusal::InvalidField { field: Field::Holders });
    }
    bucket::resolve_announced_object(state, Some(command.lease), &command.wraps, &mut row)?;
    let voters = state.durable_on(context.log.voters);
    bucket::require_durable(command.wraps.id, Some(&row), &voters)?;
    // Validation is complete.
    let id = cluster.id;
    leases::end_upload(state, context, command.lease, LeaseEnd::Committed);
    // Other uploads are based on a backup that is about to be rewritten.
    leases::supersede_uploads(state, context, &id);
    if let Some(generation) = row.object {
        state.objects.remove(&(generation, command.wraps.id));
    }
    state.bundles.insert(command.wraps.id, Arc::new(row));
    replace_in_backups(state, id, &old, command.wraps.id);
    let row =
        ReplacedWraps { index: context.log.index, cluster: id, key_bundle: command.key_bundle };
    keep_for_snapshot(state, &old, row);
    Ok(Outcome::KeysNoted { new: true })
}

/// Postpones the deletion of replaced wrapped keys, because the newest snapshot may list them.
fn keep_for_snapshot(state: &mut State, old: &BTreeSet<BundleId>, row: ReplacedWraps) {
    let kept = state.keys.replaced.values().filter(|it| it.key_bundle == row.key_bundle).count();
    if state.level >= SNAPSHOT_KEYS_LEVEL && state.has_snapshot() && kept < REPLACED_WRAPS_MAX {
        state.keys.replaced.extend(old.iter().map(|id| (*id, row)));
    }
}

/// Replaces the `old` bundle IDs with `new` in all backups of the cluster.
///
/// Updating all of them keeps each backup's required bundles derivable from its parent's.
fn replace_in_backups(
    state: &mut State,
    cluster: ClusterId,
    old: &BTreeSet<BundleId>,
    new: BundleId,
) {
    let keys: Vec<_> = state
        .backups
        .range((cluster, proto_types::Sequence::new(0))..)
        .map(|(key, _)| *key)
        .take_while(|(of, _)| *of == cluster)
        .collect();
    let mut before = OrdSet::new();
    for key in keys {
        let backup = &state.backups[&key];
        let mut next = backup.as_ref().clone();
        let takes = |ids: &[BundleId]| {
            let mut ids: Vec<BundleId> =
                ids.iter().map(|id| if old.contains(id) { new } else { *id }).collect();
            ids.sort_unstable();
            ids.dedup();
            ids
        };
        for id in old {
            if next.needs.remove(id).is_some() {
                next.needs.insert(new);
                adjust_refcount(state, &new, 1);
                adjust_refcount(state, id, -1);
            }
        }
        if old.contains(&next.wraps) {
            next.wraps = new;
        }
        // A backup that only replaced its wrapped keys would now both add and drop the same file.
        let (added, dropped) = (takes(&next.added), takes(&next.dropped));
        let had = before.contains(&new);
        let has = next.needs.contains(&new);
        next.added = added.into_iter().filter(|id| *id != new || (has && !had)).collect();
        next.dropped = dropped.into_iter().filter(|id| *id != new || (had && !has)).collect();
        before = next.needs.clone();
        state.backups.insert(key, Arc::new(next));
    }
    for id in old {
        let Some(row) = state.bundles.remove(id) else { continue };
        debug_assert_eq!(row.backups, 0, "no other cluster's point needs the wraps");
        if let Some(generation) = row.object {
            let object = ObjectRow::unneeded(row.facts.bytes);
            state.objects.insert((generation, *id), object);
        }
    }
}

fn adjust_refcount(state: &mut State, bundle: &BundleId, backups: i64) {
    if let Some(row) = state.bundle_mut(bundle) {
        row.backups = row.backups.saturating_add_signed(backups);
    }
}

pub(super) fn finish(state: &mut State, context: &ApplyContext<'_>) -> Result<Outcome, Refusal> {
    let Some(last) = state.keys.former.last().filter(|former| !former.finished) else {
        return Ok(Outcome::KeysNoted { new: false });
    };
    if state.outdated_wraps().next().is_some() {
        return Err(keys_refused(KeysProblem::WrapsLeft));
    }
    let awaits_snapshot = (state.level >= SNAPSHOT_KEYS_LEVEL).then_some(context.log.index);
    let finished =
        FormerRecoveryKeyRow { finished: true, awaits_snapshot, ..last.as_ref().clone() };
    state.keys.former.pop_back();
    state.keys.former.push_back(Arc::new(finished));
    Ok(Outcome::KeysNoted { new: true })
}
