//! Tracks whether bundles are stored on the coordinators' disks or in a bucket, and migrates
//! between the two.
//!
//! Only the Raft log decides which objects are deleted, never a bucket listing (invariant B2).
//!
//! An object's name includes its *generation*: the log index of the upload lease under which it was
//! announced, or of the entry that started the migration to the bucket. Names are therefore never
//! reused, and a delayed write or deletion from a former leader cannot affect an object that is in
//! use. An object is announced before its first byte is written, so that it can always be found for
//! deletion (decision 0008).

use std::collections::BTreeMap;

use proto_types::{BundleId, LeaseId, LogIndex};

use crate::apply::ApplyContext;
use crate::command::{AddedBundle, AnnounceObject, ChangedContent, RecordObjects, SetBundleHome};
use crate::leases::check_limit;
use crate::limits::{OBJECTS_PER_UPLOAD_MAX, RECORDED_HOLDERS_MAX};
use crate::outcome::Outcome;
use crate::refusal::{Field, Limit, Refusal};
use crate::rows::{BundleHome, BundleHomeState, BundleRow, ObjectRow};
use crate::state::State;
use crate::voters::Voters;
use crate::{fleet, holders};

/// Starts a storage migration, or completes it once every bundle is at the destination.
pub(crate) fn set_home(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: SetBundleHome,
) -> Result<Outcome, Refusal> {
    fleet::require(state)?;
    let index = context.log.index;
    match command {
        SetBundleHome::Begin { to } if to == state.home.to => {}
        SetBundleHome::Begin { to } => {
            let copies = match to {
                BundleHome::Bucket => index,
                BundleHome::Disks => state.home.copies,
            };
            state.home =
                BundleHomeState { to, copies, began: index, changed: index, settled: false };
        }
        SetBundleHome::Settle { began } => {
            if began != state.home.began {
                return Err(Refusal::HomeChanged);
            }
            if !state.home.settled || state.is_left_in_bucket() {
                complete_migration(state, context)?;
            }
        }
    }
    Ok(Outcome::BundleHomeSet { began: state.home.began, settled: state.home.settled })
}

fn complete_migration(state: &mut State, context: &ApplyContext<'_>) -> Result<(), Refusal> {
    let ids: Vec<BundleId> = state.bundles.keys().copied().collect();
    match state.home.to {
        BundleHome::Bucket => {
            // A lost bundle cannot be migrated and must not block the others.
            let missing =
                state.not_in_bucket().filter(|(_, row)| !row.has_no_copy()).count() as u64;
            if missing > 0 {
                return Err(Refusal::HomeNotReady { missing });
            }
            // Nodes delete their local copies from now on, so those copies no longer count.
            for id in &ids {
                if let Some(row) = state.bundle_mut(id) {
                    row.holders.clear();
                    row.in_log = false;
                }
            }
        }
        BundleHome::Disks => {
            let voters = state.durable_on(context.log.voters);
            let missing = state.not_on_disks(&voters);
            if missing > 0 {
                return Err(Refusal::HomeNotReady { missing });
            }
            let copies = state.home.copies;
            for id in &ids {
                let Some(row) = state.bundle_mut(id) else { continue };
                let bytes = row.facts.bytes;
                let generation = match row.object.take() {
                    Some(generation) => generation,
                    // An unrecorded object may exist if a leader crashed between copying and
                    // recording it.
                    None if !state.home.settled => copies,
                    None => continue,
                };
                state.objects.insert((generation, *id), ObjectRow::unneeded(bytes));
            }
        }
    }
    state.home.settled = true;
    state.home.changed = context.log.index;
    Ok(())
}

/// Registers an object before it is written. Idempotent.
pub(crate) fn announce(state: &mut State, command: &AnnounceObject) -> Result<Outcome, Refusal> {
    let lease = state.uploads.get(&command.lease);
    let generation = lease.ok_or(Refusal::LeaseGone { lease: command.lease })?.index;
    let key = (generation, command.bundle);
    if !state.objects.contains_key(&key) {
        if state.home.to != BundleHome::Bucket {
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
    let generation = lease.and_then(|id| state.uploads.get(&id)).map(|lease| lease.index);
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
    let is_current = state.home.to == BundleHome::Bucket && state.home.began == command.began;
    let (copies, is_settled) = (state.home.copies, state.home.settled);
    for id in &command.present {
        match state.bundle_mut(id) {
            Some(row) if is_current => {
                changed += u64::from(row.object.is_none());
                row.object.get_or_insert(copies);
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

impl State {
    /// Returns the bundle storage location, or the destination of a migration in progress.
    pub fn home(&self) -> &BundleHomeState {
        &self.home
    }

    /// Returns the bundles that are not known to be in the bucket, ordered by ID.
    pub fn not_in_bucket(&self) -> impl Iterator<Item = (&BundleId, &BundleRow)> {
        self.bundles().filter(|(_, row)| row.object.is_none())
    }

    /// Counts the bundles that are not on the disks of a quorum of `voters`, whether or not they
    /// are in the bucket. Lost bundles are excluded.
    pub fn not_on_disks(&self, voters: &Voters) -> u64 {
        let is_lacking =
            |row: &BundleRow| !row.has_no_copy() && !voters.have_majority(&row.holders);
        self.bundles().filter(|(_, row)| is_lacking(row)).count() as u64
    }

    /// Returns whether uploads that were already open added bundles to the bucket after the
    /// migration to disks completed. The leader completes the migration again once those bundles
    /// are on disk.
    pub fn is_left_in_bucket(&self) -> bool {
        self.home.to == BundleHome::Disks && self.bundles.values().any(|row| row.object.is_some())
    }

    /// Returns whether every node may delete its copy of a bundle. This requires that the bundle is
    /// in the bucket and that the migration has completed (invariant B1).
    pub fn is_released(&self, bundle: &BundleId) -> bool {
        self.home.to == BundleHome::Bucket
            && self.home.settled
            && self.bundles.get(bundle).is_some_and(|row| row.object.is_some())
    }

    /// Returns whether a node that lacks this bundle should fetch it.
    pub fn wants_copies(&self, row: &BundleRow) -> bool {
        self.home.to == BundleHome::Disks || row.object.is_none()
    }

    /// Returns the objects that no backup, upload or protected snapshot needs.
    pub fn objects_to_delete(&self) -> impl Iterator<Item = (LogIndex, BundleId)> {
        let over = self.objects.iter().filter(|((generation, _), row)| {
            row.lease.is_none() && !self.is_kept_for_snapshot(*generation, row)
        });
        over.map(|((generation, bundle), _)| (*generation, *bundle))
    }

    /// Whether retention released this object, so that a snapshot being saved now may need it.
    pub fn is_pruned_object(&self, generation: LogIndex, bundle: &BundleId) -> bool {
        self.objects.get(&(generation, *bundle)).is_some_and(|row| row.pruned.is_some())
    }

    /// Returns whether an object was announced and its upload is still open.
    pub fn is_announced(&self, generation: LogIndex, bundle: &BundleId) -> bool {
        self.objects.get(&(generation, *bundle)).is_some_and(|row| row.lease.is_some())
    }

    /// Returns the objects that were announced under one generation.
    pub(crate) fn objects_of(
        &self,
        generation: LogIndex,
    ) -> impl Iterator<Item = (&(LogIndex, BundleId), &ObjectRow)> {
        let first = (generation, BundleId::ZERO);
        self.objects.range(first..).take_while(move |((of, _), _)| *of == generation)
    }
}

/// Rejects a bundle unless it is in the bucket or on a quorum of voters (B1). A bundle that is
/// replicated through the Raft log counts as stored on a quorum.
pub(crate) fn require_durable(
    bundle: BundleId,
    row: Option<&BundleRow>,
    voters: &Voters,
) -> Result<(), Refusal> {
    match row {
        Some(row) if row.object.is_some() || row.in_log => Ok(()),
        Some(row) => holders::require_durable(bundle, &row.holders, voters),
        None => holders::require_durable(bundle, &std::collections::BTreeSet::new(), voters),
    }
}
