//! Salvages the state and all intact bundles from a damaged snapshot. Nothing can be restored
//! without the state.

use std::collections::BTreeSet;
use std::io::{self, BufReader, Read, Seek, SeekFrom};

use coordinator_core::{State, codec};
use proto_types::{BackupId, BundleId, Sha256};

use super::container::parity::ParityCorrectingReader;
use super::reader::{
    Sha256Reader, SnapshotFileEntry, SnapshotInspection, SnapshotRowCounts, TEXT_BYTES_MAX,
    damaged, inspect, read_meta,
};
use super::{
    BUNDLES, ChecksumList, FORMAT, META, SEAL, STATE, SUMS, SnapshotFileError, SnapshotFileMeta,
    SnapshotFileSeal, VERSION_WITHOUT_AUDIT, damage_scan,
};

/// Maximum size of `SHA256SUMS`, enough for millions of bundles.
const SUMS_BYTES_MAX: u64 = 1 << 30;

/// The restorable contents of an intact or damaged snapshot.
#[derive(Debug)]
pub struct RestorableSnapshot {
    /// The snapshot's metadata.
    pub meta: SnapshotFileMeta,
    /// The replicated state.
    pub state: State,
    /// Object counts for the state.
    pub counts: SnapshotRowCounts,
    /// Length of the encoded state in bytes.
    pub state_bytes: u64,
    /// SHA-256 of the encoded state.
    pub state_sha256: [u8; 32],
    /// Number of intact bundles in the file.
    pub bundles: u64,
    /// The damage, or `None` if the snapshot is intact.
    pub damage: Option<SnapshotDamage>,
}

impl RestorableSnapshot {
    /// Returns the IDs, such as `harbour@12`, of the backups that need any of these bundles.
    pub fn backups_with(&self, bundles: &BTreeSet<BundleId>) -> Vec<String> {
        if bundles.is_empty() {
            return Vec::new();
        }
        let (state, mut names) = (&self.state, Vec::new());
        for cluster in state.clusters() {
            let backups = state.backups(&cluster.id);
            let needs = |backup: &&_| state.bundles_of(backup).any(|(id, _)| bundles.contains(id));
            let backups = backups.filter(needs);
            names.extend(
                backups.map(|backup| BackupId::new(&cluster.name, backup.sequence).to_string()),
            );
        }
        names
    }
}

/// Describes the damage to a snapshot that is still partly restorable.
#[derive(Debug)]
pub struct SnapshotDamage {
    /// The intact bundles in the file.
    pub whole: BTreeSet<BundleId>,
    /// Bundles that backups need and that the file originally included, but that are now damaged or
    /// missing.
    pub lost: BTreeSet<BundleId>,
    /// Whether the file's checksums confirm that the state is what the leader sent. A truncated
    /// file may have no checksum for it.
    pub is_state_verified: bool,
}

impl From<SnapshotInspection> for RestorableSnapshot {
    fn from(SnapshotInspection { summary, state }: SnapshotInspection) -> Self {
        Self {
            meta: summary.meta,
            state,
            counts: summary.counts,
            state_bytes: summary.state_bytes,
            state_sha256: summary.state_sha256,
            bundles: summary.bundles,
            damage: None,
        }
    }
}

/// The entries recovered from a damaged file.
#[derive(Default)]
struct SalvagedEntries {
    meta: Option<(SnapshotFileMeta, [u8; 32])>,
    state: Option<(State, u64, [u8; 32])>,
    whole: BTreeSet<BundleId>,
    /// The recomputed checksum list. It matches the leader's if only the contents of bundles are
    /// damaged.
    rebuilt: ChecksumList,
    sums: Option<String>,
    seal: Option<SnapshotFileSeal>,
}

/// Recovers everything that is intact or correctable from a file that [`super::inspect`] rejected.
///
/// # Errors
/// Fails if the state is damaged, or was already damaged before the file was saved.
pub fn salvage(file: impl Read + Seek) -> Result<RestorableSnapshot, SnapshotFileError> {
    let mut file = ParityCorrectingReader::new(file);
    if file.has_corrected()
        && let Ok(found) = inspect(BufReader::new(&mut file))
    {
        let whole = found.state.bundles().map(|(id, _)| *id).collect();
        let damage = SnapshotDamage { whole, lost: BTreeSet::new(), is_state_verified: true };
        return Ok(RestorableSnapshot { damage: Some(damage), ..RestorableSnapshot::from(found) });
    }
    let mut found = SalvagedEntries::default();
    damage_scan::entries(&mut file, |name, bytes, content| {
        found.entry(name, bytes, content);
        Ok::<_, SnapshotFileError>(())
    })?;
    let SalvagedEntries { meta, state, whole, rebuilt, sums, seal } = found;
    let (state, state_bytes, state_sha256) =
        state.ok_or_else(|| damaged(STATE, "cannot be read"))?;
    let is_rebuilt = seal.as_ref().is_some_and(|seal| seal.sums_sha256 == rebuilt.sha256());
    let is_listed = |name: &str, sha256: &[u8]| {
        let mut line = ChecksumList::default();
        line.add(name, sha256);
        is_rebuilt || sums.as_ref().is_some_and(|sums| sums.contains(line.text()))
    };
    let is_cut = sums.is_none() && seal.is_none();
    let is_state_verified =
        is_listed(STATE, &state_sha256) || (is_cut && first_frame_is_intact(&mut file));
    if !is_state_verified && !is_cut {
        return Err(damaged(STATE, "does not match its checksum"));
    }
    let fleet = state.fleet().ok_or_else(|| damaged(STATE, "contains no fleet"))?;
    let meta =
        meta.filter(|(meta, sha256)| meta.fleet == fleet.id && (is_cut || is_listed(META, sha256)));
    let meta = match meta {
        Some((meta, _)) => meta,
        None => rebuild_meta(&state, seal.as_ref(), has_bundles(sums.as_deref()))
            .ok_or_else(|| damaged(META, "cannot be read"))?,
    };
    let needed = state.bundles().filter(|(_, row)| meta.includes_bundles && !row.has_no_copy());
    let lost = needed.map(|(id, _)| *id).filter(|id| !whole.contains(id)).collect();
    Ok(RestorableSnapshot {
        counts: SnapshotRowCounts::of(&state),
        bundles: whole.len() as u64,
        meta,
        state,
        state_bytes,
        state_sha256,
        damage: Some(SnapshotDamage { whole, lost, is_state_verified }),
    })
}

/// Like [`super::entries`] for a damaged snapshot: calls `each` for the state and the given
/// bundles, and stops at its first error.
pub fn intact_entries<E>(
    file: impl Read + Seek,
    whole: &BTreeSet<BundleId>,
    mut each: impl FnMut(SnapshotFileEntry, u64, &mut dyn Read) -> Result<(), E>,
) -> Result<(), E> {
    damage_scan::entries(ParityCorrectingReader::new(file), |name, bytes, content| {
        match (name, bundle_of(name)) {
            (STATE, _) => each(SnapshotFileEntry::State, bytes, content),
            (_, Some(id)) if whole.contains(&id) => {
                each(SnapshotFileEntry::Bundle(id), bytes, content)
            }
            _ => Ok(()),
        }
    })
}

fn bundle_of(name: &str) -> Option<BundleId> {
    name.strip_prefix(BUNDLES)?.parse().ok()
}

impl SalvagedEntries {
    fn entry(&mut self, name: &str, bytes: u64, content: &mut dyn Read) {
        let text = |limit: u64, content: &mut dyn Read| {
            let mut text = Vec::new();
            let read = content.take(limit).read_to_end(&mut text);
            read.ok().filter(|length| *length as u64 == bytes).map(|_| text)
        };
        match name {
            META => {
                let Some(text) = text(TEXT_BYTES_MAX, content) else { return };
                let sha256 = Sha256::digest(&text);
                self.rebuilt.add(name, &sha256);
                self.meta = read_meta(&text).ok().map(|meta| (meta, sha256));
            }
            STATE if self.state.is_none() => self.state(bytes, content),
            SUMS => {
                let text = text(SUMS_BYTES_MAX, content);
                self.sums = text.and_then(|text| String::from_utf8(text).ok());
            }
            SEAL => {
                let text = text(TEXT_BYTES_MAX, content);
                self.seal = text.and_then(|text| serde_json::from_slice(&text).ok());
            }
            _ => {
                let mut hashing = Sha256Reader::new(content);
                let read = io::copy(&mut hashing, &mut io::sink());
                let sha256 = hashing.finalize();
                let Some(id) = bundle_of(name) else {
                    self.rebuilt.add(name, &sha256);
                    return;
                };
                // A bundle's name is its original checksum.
                self.rebuilt.add(name, id.as_bytes());
                if read.is_ok_and(|read| read == bytes) && sha256[..] == id.as_bytes()[..] {
                    self.whole.insert(id);
                }
            }
        }
    }

    fn state(&mut self, bytes: u64, content: &mut dyn Read) {
        let mut hashing = Sha256Reader::new(content);
        let state = codec::read_known_state(&mut hashing);
        let rest = io::copy(&mut hashing, &mut io::sink());
        let sha256 = hashing.finalize();
        self.rebuilt.add(STATE, &sha256);
        if let (Ok(state), Ok(0)) = (state, rest) {
            self.state = Some((state, bytes, sha256));
        }
    }
}

/// Infers whether the file included bundles when `meta.json` is damaged. Without a checksum list,
/// assumes that it did, so that lost bundles are reported.
fn has_bundles(sums: Option<&str>) -> bool {
    sums.is_none_or(|sums| sums.contains(&format!("  {BUNDLES}")))
}

/// Reconstructs the metadata from the state when `meta.json` is damaged.
fn rebuild_meta(
    state: &State,
    seal: Option<&SnapshotFileSeal>,
    includes_bundles: bool,
) -> Option<SnapshotFileMeta> {
    let fleet = state.fleet()?;
    let holders = state.bundles().flat_map(|(_, row)| &row.holders).map(|node| node.get());
    let nodes: BTreeSet<u64> = state.nodes().map(|node| node.id.get()).chain(holders).collect();
    let leader = seal.map(|seal| seal.leader).or_else(|| nodes.first().copied())?;
    Some(SnapshotFileMeta {
        format: FORMAT.to_owned(),
        version: VERSION_WITHOUT_AUDIT,
        level: None,
        fleet: fleet.id,
        fleet_name: fleet.name.clone(),
        leader,
        term: seal.map_or(0, |seal| seal.term),
        confirmed_index: 0,
        index: 0,
        log_time_ms: state.log_time().as_millis(),
        includes_bundles,
        program: String::new(),
        nodes,
    })
}

/// Verifies the first zstd frame, which holds the state, against the frame's own checksum.
fn first_frame_is_intact(file: &mut (impl Read + Seek)) -> bool {
    let read = file.seek(SeekFrom::Start(0)).and_then(|_| {
        let mut frame = zstd::Decoder::new(file)?.single_frame();
        io::copy(&mut frame, &mut io::sink())
    });
    read.is_ok()
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::super::inspect;
    use super::super::tests::{FROZEN, SnapshotFileFixture, state};
    use super::*;

    const BUNDLE_COUNT: usize = 5;

    /// Builds a snapshot with 90 KiB bundles that are incompressible, like encrypted ones.
    fn snapshot_with_bundles() -> Vec<u8> {
        let mut made = SnapshotFileFixture::good();
        for number in 0..BUNDLE_COUNT {
            let block = |at: usize| Sha256::digest(format!("{number} {at}"));
            let bytes: Vec<u8> = (0..90 << 5).flat_map(block).collect();
            made = made.with(&format!("{BUNDLES}{}", BundleId::of(&bytes)), &bytes);
        }
        made.file()
    }

    fn count_intact_bundles(file: &[u8]) -> usize {
        let found = salvage(Cursor::new(file)).unwrap();
        assert!(found.damage.unwrap().is_state_verified);
        assert_eq!(found.state, state());
        usize::try_from(found.bundles).unwrap()
    }

    #[test]
    fn damage_in_one_bundle_leaves_others_intact() {
        let good = snapshot_with_bundles();
        assert!(inspect(&good[..]).is_ok());
        // The state is in the first kilobyte.
        for at in (1024..good.len()).step_by(good.len() / 60) {
            let mut bad = good.clone();
            bad[at] ^= 0x55;
            assert_eq!(count_intact_bundles(&bad), BUNDLE_COUNT, "byte {at} is corrected");
            // Damage in two places may not be correctable and loses up to two bundles. A lost
            // sector may span two bundles.
            let other = if at < good.len() / 2 { good.len() * 3 / 4 } else { 2048 };
            bad[other] ^= 0x55;
            assert!(count_intact_bundles(&bad) >= BUNDLE_COUNT - 2, "bytes {at} and {other}");
            let end = (at + 4096).min(bad.len());
            bad[at..end].fill(0);
            assert!(count_intact_bundles(&bad) >= BUNDLE_COUNT - 3, "sector at {at}");
        }
    }

    #[test]
    fn of_a_truncated_file_earlier_bundles_are_intact() {
        let good = snapshot_with_bundles();
        let (mut before, step) = (0, good.len() / 40);
        for cut in (1024..good.len()).step_by(step) {
            let found = count_intact_bundles(&good[..cut]);
            let expected = cut * BUNDLE_COUNT / good.len();
            assert!(found >= before && found + 1 >= expected, "{found} at {cut}");
            before = found;
        }
        assert_eq!(count_intact_bundles(&good[..good.len() - 1]), BUNDLE_COUNT);
    }

    /// For any single damaged byte, including in the state, a state reported as verified equals the
    /// saved one.
    #[test]
    fn nothing_damaged_is_reported_as_verified() {
        let good = FROZEN[2];
        let expected = inspect(good).unwrap();
        let (mut whole, mut used) = (0, 0);
        for at in 0..good.len() {
            let mut bad = good.to_vec();
            bad[at] ^= 0x10;
            let Ok(found) = salvage(Cursor::new(&bad)) else { continue };
            let damage = found.damage.as_ref().unwrap();
            if !damage.is_state_verified {
                continue;
            }
            assert_eq!(
                (&found.state, found.meta.fleet),
                (&expected.state, expected.summary.meta.fleet)
            );
            assert!(damage.lost.len() + damage.whole.len() <= 1, "byte {at}");
            assert_eq!(found.backups_with(&damage.lost).is_empty(), damage.lost.is_empty());
            whole += damage.whole.len();
            used += 1;
        }
        assert!(used > 0 && whole > 0 && whole < used, "{whole} of {used}");
        assert!(salvage(Cursor::new(b"some other file, long enough to be looked at")).is_err());
    }
}
