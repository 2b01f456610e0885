//! Tracks whether bundles are stored on the coordinators' disks or in a bucket, and migrates
//! between the two.
//!
//! Only the Raft log decides which objects are deleted, never a bucket listing (invariant B2).
//!
//! An object's name includes its *generation*: the log index of the upload lease under which it was
//! announced, or of the entry that started the migration to the bucket. A recovered fleet adds its name
//! base (decision 0039). Names are therefore never reused, and a delayed write or deletion from a
//! former leader cannot affect an object that is in use. An object is announced before its first byte
//! is written, so that it can always be found for deletion (decision 0008).

use std::collections::BTreeMap;
use std::mem::replace;

use proto_types::{BundleId, LeaseId, LogIndex, LogTime};

use super::holders;
use crate::command::{
    AddedBundle, AnnounceObject, ChangedContent, RecordLocks, RecordObjects, RecordReadability,
    SetBundleLocation,
};
use crate::handlers::context::ApplyContext;
use crate::limits::{OBJECTS_PER_UPLOAD_MAX, RECORDED_HOLDERS_MAX};
use crate::model::{
    BundleLocation, BundleLocationState, BundleRow, Field, Limit, ObjectRow, Outcome, Refusal,
    Voters, check_limit,
};
use crate::state::State;
use crate::state::preconditions::require_fleet;

/// Starts a storage migration, or completes it once every bundle is at the destination.
pub(crate) fn set_location(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: SetBundleLocation,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let index = context.log.index;
    match command {
        SetBundleLocation::Begin { to } if to == state.location.to => {}
        SetBundleLocation::Begin { to } => {
            let copies = match to {
                BundleLocation::Bucket => state.object_generation(index),
                BundleLocation::Disks => state.location.copies,
            };
            state.location = BundleLocationState {
                to,
                copies,
                began: index,
                changed: index,
                settled: false,
                locked_until: LogTime::ZERO,
                ..state.location
            };
        }
        SetBundleLocation::Settle { began } => {
            if began != state.location.began {
                return Err(Refusal::LocationChanged);
            }
            if !state.location.settled || state.is_left_in_bucket() {
                complete_migration(state, context)?;
            }
        }
    }
    Ok(Outcome::BundleLocationSet { began: state.location.began, settled: state.location.settled })
}

fn complete_migration(state: &mut State, context: &ApplyContext<'_>) -> Result<(), Refusal> {
    let ids: Vec<BundleId> = state.bundles.keys().copied().collect();
    match state.location.to {
        BundleLocation::Bucket => {
            // A lost bundle cannot be migrated and must not block the others.
            let missing =
                state.not_in_bucket().filter(|(_, row)| !row.has_no_copy()).count() as u64;
            if missing > 0 {
                return Err(Refusal::LocationNotReady { missing });
            }
            // Nodes delete their local copies from now on, so those copies no longer count.
            for id in &ids {
                if let Some(row) = state.bundle_mut(id) {
                    row.holders.clear();
                    row.in_log = false;
                }
            }
        }
        BundleLocation::Disks => {
            let voters = state.durable_on(context.log.voters);
            let missing = state.not_on_disks(&voters);
            if missing > 0 {
                return Err(Refusal::LocationNotReady { missing });
            }
            let copies = state.location.copies;
            for id in &ids {
                let Some(row) = state.bundle_mut(id) else { continue };
                let bytes = row.facts.bytes;
                let generation = match row.object.take() {
                    Some(generation) => generation,
                    // An unrecorded object may exist if a leader crashed between copying and
                    // recording it.
                    None if !state.location.settled => copies,
                    None => continue,
                };
                state.objects.insert((generation, *id), ObjectRow::unneeded(bytes));
            }
        }
    }
    state.location.settled = true;
    state.location.changed = context.log.index;
    Ok(())
}

/// Registers an object before it is written. Idempotent.
pub(crate) fn announce(state: &mut State, command: &AnnounceObject) -> Result<Outcome, Refusal> {
    let lease = state.uploads.get(&command.lease);
    let lease = lease.ok_or(Refusal::LeaseGone { lease: command.lease })?;
    let generation = state.object_generation(lease.index);
    let key = (generation, command.bundle);
    if !state.objects.contains_key(&key) {
        if state.location.to != BundleLocation::Bucket {
            return Err(Refusal::BundlesOnDisks);
        }
        let have = state.objects_of(generation).count() + 1;
        check_limit(Limit::Objects, have, OBJECTS_PER_UPLOAD_MAX)?;
        let row = ObjectRow { bytes: command.bytes, lease: Some(command.lease), pruned: None };
        state.objects.insert(key, row);
    }
    Ok(Outcome::ObjectAnnounced { generation })
}

/// Checks that every bundle that a commit reports as stored in the bucket was announced under the
/// commit's lease, and records its generation in `rows`.
pub(crate) fn resolve_announced_objects(
    state: &State,
    lease: Option<LeaseId>,
    content: &ChangedContent,
    rows: &mut BTreeMap<BundleId, BundleRow>,
) -> Result<(), Refusal> {
    for bundle in &content.added {
        if let Some(row) = rows.get_mut(&bundle.id) {
            resolve_announced_object(state, lease, bundle, row)?;
        }
    }
    Ok(())
}

/// Checks that one bundle was announced under `lease`, and records its generation in `row`.
pub(crate) fn resolve_announced_object(
    state: &State,
    lease: Option<LeaseId>,
    bundle: &AddedBundle,
    row: &mut BundleRow,
) -> Result<(), Refusal> {
    if !bundle.in_bucket {
        return Ok(());
    }
    let lease = lease.and_then(|id| state.uploads.get(&id));
    let generation = lease.map(|lease| state.object_generation(lease.index));
    let known = generation.filter(|g| {
        let row = state.objects.get(&(*g, bundle.id));
        row.is_some_and(|row| row.lease.is_some() && row.bytes == bundle.bytes)
    });
    if known.is_none() {
        return Err(Refusal::ObjectUnknown { bundle: bundle.id });
    }
    row.object = known;
    // Local copies do not count, because they are released immediately once a migration has
    // completed.
    row.holders.clear();
    Ok(())
}

/// Transfers ownership of these bundles' objects from their upload to committed backups.
pub(crate) fn commit_objects<'a>(
    state: &mut State,
    rows: impl Iterator<Item = (&'a BundleId, &'a BundleRow)>,
) {
    for (id, row) in rows {
        if let Some(generation) = row.object {
            state.objects.remove(&(generation, *id));
        }
    }
}

/// Marks the remaining objects of an ended upload for deletion.
pub(crate) fn abandon(state: &mut State, generation: LogIndex) {
    let left: Vec<_> = state.objects_of(generation).map(|(key, row)| (*key, row.bytes)).collect();
    for (key, bytes) in left {
        state.objects.insert(key, ObjectRow::unneeded(bytes));
    }
}

/// Records the objects that the leader copied, found missing or deleted.
pub(crate) fn record(state: &mut State, command: &RecordObjects) -> Result<Outcome, Refusal> {
    let reported = command.present.len() + command.absent.len() + command.gone.len();
    check_limit(Limit::RecordedHolders, reported, RECORDED_HOLDERS_MAX)?;
    if command.present.iter().any(|id| command.absent.contains(id)) {
        return Err(Refusal::InvalidField { field: Field::Holders });
    }
    let (mut changed, mut unknown) = (0, 0);
    // Ignore copies from another migration, because they have different object names.
    let is_current =
        state.location.to == BundleLocation::Bucket && state.location.began == command.began;
    let (copies, is_settled) = (state.location.copies, state.location.settled);
    for id in &command.present {
        match state.bundle_mut(id) {
            Some(row) if is_current => {
                changed += u64::from(row.object.is_none());
                row.object.get_or_insert(copies);
                row.read_fails = false;
                if is_settled {
                    // This entry releases the local copies, so they no longer count.
                    row.holders.clear();
                    row.in_log = false;
                }
            }
            Some(_) | None => unknown += 1,
        }
    }
    for id in &command.absent {
        match state.bundle_mut(id) {
            Some(row) => changed += u64::from(row.object.take().is_some()),
            None => unknown += 1,
        }
    }
    for (generation, id) in &command.gone {
        let key = (*generation, *id);
        // An object that an upload still holds was not eligible for deletion.
        if state.objects.get(&key).is_some_and(|row| row.lease.is_none()) {
            state.objects.remove(&key);
            changed += 1;
        } else {
            unknown += 1;
        }
    }
    Ok(Outcome::ObjectsRecorded { changed, unknown })
}

pub(crate) fn record_locks(state: &mut State, command: &RecordLocks) -> Result<Outcome, Refusal> {
    if state.location.to != BundleLocation::Bucket || state.location.began != command.began {
        return Err(Refusal::LocationChanged);
    }
    state.location.locked_until = command.until;
    Ok(Outcome::ObjectsRecorded { changed: 0, unknown: 0 })
}

pub(crate) fn record_readability(
    state: &mut State,
    RecordReadability { unreadable, readable }: &RecordReadability,
) -> Result<Outcome, Refusal> {
    check_limit(Limit::RecordedHolders, unreadable.len() + readable.len(), RECORDED_HOLDERS_MAX)?;
    let (mut changed, mut unknown) = (0, 0);
    for (ids, fails) in [(readable, false), (unreadable, true)] {
        for id in ids {
            match state.bundle_mut(id).filter(|row| row.object.is_some()) {
                Some(row) => changed += u64::from(replace(&mut row.read_fails, fails) != fails),
                None => unknown += 1,
            }
        }
    }
    Ok(Outcome::ObjectsRecorded { changed, unknown })
}

/// Rejects a bundle unless it is readable in the bucket or on a quorum of voters (B1). A bundle that is
/// replicated through the Raft log counts as stored on a quorum.
pub(crate) fn require_durable(
    bundle: BundleId,
    row: Option<&BundleRow>,
    voters: &Voters,
) -> Result<(), Refusal> {
    match row {
        Some(row) if (row.object.is_some() && !row.read_fails) || row.in_log => Ok(()),
        Some(row) => holders::require_durable(bundle, &row.holders, voters),
        None => holders::require_durable(bundle, &std::collections::BTreeSet::new(), voters),
    }
}
