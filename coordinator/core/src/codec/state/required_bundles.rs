//! Encodes the set of bundles that each backup requires.
//!
//! A backup row lists all of its bundles, so any other backup can be pruned independently. Bundles
//! are referenced by their index among the bundle rows, which takes about a tenth of the size of an
//! ID. The indexes are delta-encoded as varints.
//!
//! Below [`crate::RETENTION_LEVEL`], a row lists only the bundles that its commit added and
//! dropped, and so depends on its parent row.

use imbl::OrdSet;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};
use proto_types::BundleId;

use super::contradiction;
use crate::codec::DecodeError;
use crate::model::BackupRow;
use crate::state::State;

/// Encodes the required bundles of consecutive backups. Their sets are nearly identical, so each
/// lookup starts from the previous result.
pub(super) struct RequiredBundlesEncoder<'a> {
    /// All bundle IDs in row order.
    table: Vec<&'a BundleId>,
    last: OrdSet<BundleId>,
    places: Vec<usize>,
    bytes: Vec<u8>,
}

impl<'a> RequiredBundlesEncoder<'a> {
    pub(super) fn new(state: &'a State) -> Self {
        let table = state.bundles.keys().collect();
        Self { table, last: OrdSet::new(), places: Vec::new(), bytes: Vec::new() }
    }

    pub(super) fn bytes(&mut self, needs: &OrdSet<BundleId>) -> &[u8] {
        if !needs.ptr_eq(&self.last) {
            let table = &self.table;
            let mut known = self.places.iter().copied().peekable();
            let places = needs.iter().map(|id| {
                while known.next_if(|place| table[*place] < id).is_some() {}
                let look = || table.binary_search(&id).expect("every needed bundle has a row");
                known.next_if(|place| table[*place] == id).unwrap_or_else(look)
            });
            self.places = places.collect();
            self.bytes.clear();
            let mut next = 0;
            for place in &self.places {
                encode_varint((place - next) as u64, &mut self.bytes);
                next = place + 1;
            }
            self.last = needs.clone();
        }
        &self.bytes
    }
}

/// Decodes the required bundles of consecutive backups into sets that share their common structure.
#[derive(Default)]
pub(super) struct RequiredBundlesDecoder {
    /// All bundle IDs in row order, each with the number of backups read so far that require it.
    table: Vec<(BundleId, u64)>,
    last: OrdSet<BundleId>,
    places: Vec<usize>,
    bytes: Vec<u8>,
}

impl RequiredBundlesDecoder {
    /// Returns the backup with its `needs` set filled in.
    pub(super) fn complete(
        &mut self,
        state: &State,
        mut backup: BackupRow,
        bytes: &[u8],
    ) -> Result<BackupRow, DecodeError> {
        if state.level < crate::RETENTION_LEVEL {
            if !bytes.is_empty() {
                return Err(contradiction("a standalone backup needs a higher feature level"));
            }
            return from_parent(state, backup);
        }
        if self.table.is_empty() {
            self.table = state.bundles.keys().map(|id| (*id, 0)).collect();
        }
        if bytes != self.bytes {
            let places = decode_indexes(bytes, self.table.len())
                .ok_or_else(|| contradiction("a backup needs a missing bundle"))?;
            for gone in self.places.iter().filter(|place| places.binary_search(place).is_err()) {
                self.last.remove(&self.table[*gone].0);
            }
            for new in places.iter().filter(|place| self.places.binary_search(place).is_err()) {
                self.last.insert(self.table[*new].0);
            }
            self.places = places;
            bytes.clone_into(&mut self.bytes);
        }
        self.places.iter().for_each(|place| self.table[*place].1 += 1);
        backup.needs = self.last.clone();
        check_role_bundles(backup)
    }

    /// Verifies the bundles' reference counts, which determine when a bundle is deleted.
    pub(super) fn check_counts(&self, state: &State) -> Result<(), DecodeError> {
        let counted = state.bundles.iter().map(|(id, row)| (*id, row.backups));
        if state.level < crate::RETENTION_LEVEL || counted.eq(self.table.iter().copied()) {
            return Ok(());
        }
        Err(contradiction("a bundle's reference count does not match the backups that need it"))
    }
}

fn decode_indexes(mut bytes: &[u8], bundles: usize) -> Option<Vec<usize>> {
    let (mut places, mut next) = (Vec::with_capacity(bytes.len()), 0_usize);
    while !bytes.is_empty() {
        let before = bytes.len();
        let distance = decode_varint(&mut bytes).ok()?;
        let place = next.checked_add(distance.try_into().ok()?)?;
        if place >= bundles || before - bytes.len() != encoded_len_varint(distance) {
            return None;
        }
        places.push(place);
        next = place + 1;
    }
    Some(places)
}

const fn roles(backup: &BackupRow) -> [Option<BundleId>; 4] {
    [Some(backup.manifest), backup.base, Some(backup.key_bundle), Some(backup.wraps)]
}

fn check_role_bundles(backup: BackupRow) -> Result<BackupRow, DecodeError> {
    if roles(&backup).iter().flatten().all(|bundle| backup.needs.contains(bundle)) {
        return Ok(backup);
    }
    Err(contradiction("a backup lacks its manifest, base manifest, key bundle or wrapped keys"))
}

/// Computes the required bundles from the parent's set and the backup's dropped and added bundles.
fn from_parent(state: &State, mut backup: BackupRow) -> Result<BackupRow, DecodeError> {
    if backup.parent.get() != 0 {
        let parent = state.backup(&backup.cluster, backup.parent);
        let parent = parent.ok_or_else(|| contradiction("a backup has no parent"))?;
        backup.needs = parent.needs.clone();
        // Fast path: most backups are unchanged.
        if backup.dropped.is_empty() && backup.added.is_empty() && roles(&backup) == roles(parent) {
            return Ok(backup);
        }
    }
    for bundle in &backup.dropped {
        if backup.needs.remove(bundle).is_none() {
            return Err(contradiction("a backup drops a bundle that its parent does not need"));
        }
    }
    for bundle in &backup.added {
        if backup.needs.insert(*bundle).is_some() || state.bundle(bundle).is_none() {
            return Err(contradiction("a backup adds a missing bundle"));
        }
    }
    check_role_bundles(backup)
}
