//! Pure decision functions: whether a new backup is needed, whether its manifest is full or a
//! delta, which bundles a full manifest repacks, and how many config bundles it may add.

use std::collections::BTreeSet;

use bundle::{Completeness, SourceStatus};
use proto_types::BundleId;

/// A full manifest is due when a quarter of the base's items have changed.
const CHANGED_DIVISOR: u64 = 4;
/// A full manifest is due after this many backups.
const BACKUPS_MAX: u64 = 64;
/// A full manifest is due when a backup would need more config bundles than this. A commit lists
/// every bundle that a full manifest drops and must stay under 4 KiB; 48 IDs take 1.5 KiB.
const BUNDLES_MAX: usize = 48;
/// Maximum number of config bundles after a full manifest, which leaves headroom for deltas.
const BUNDLES_KEPT_MAX: usize = 16;
/// A list of fewer chunks adds too little to a delta to be worth a full manifest.
const CHUNKS_MIN: u64 = 32;

/// What the snapshots of an agent with several sources add to its other backups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SnapshotStats {
    /// Number of chunks that this delta would list, and every later one again.
    pub(crate) delta_chunks: u64,
    /// Number of config bundles that hold the snapshots that this backup reads, and so can repack.
    pub(crate) bundles: usize,
}

/// Inputs for choosing between a full manifest and a delta.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DeltaStats {
    /// Number of items in the base manifest.
    pub(crate) base_items: u64,
    /// Number of items that a delta would list, including removals.
    pub(crate) delta_items: u64,
    /// Number of backups since the base, including this one.
    pub(crate) backups_since_base: u64,
    /// Number of config bundles that the backup would need, including a new one.
    pub(crate) bundles: usize,
    /// Whether something has definitely changed. Items that must be read to find out may be
    /// unchanged, in which case no new backup is needed.
    pub(crate) is_changed: bool,
    pub(crate) snapshots: SnapshotStats,
}

/// The reason for writing a full manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FullReason {
    /// There is no full manifest yet.
    First,
    /// A full manifest was requested.
    Asked,
    /// A quarter of the items changed.
    Changed,
    /// Too many backups were made since the last full manifest.
    Old,
    /// Too many bundles are needed.
    Bundles,
    /// The chunk lists that the deltas repeat outweigh a full manifest.
    Chunks,
}

impl FullReason {
    /// Returns a description for logs.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::First => "first backup",
            Self::Asked => "requested",
            Self::Changed => "at least 25% changed",
            Self::Old => "64 backups since the last full manifest",
            Self::Bundles => "too many bundles referenced",
            Self::Chunks => "deltas repeat a snapshot's chunk list",
        }
    }
}

/// Returns the reason for a full manifest, or `None` for a delta.
pub(crate) fn full_manifest_reason(base: Option<DeltaStats>, asked: bool) -> Option<FullReason> {
    let Some(shape) = base else { return Some(FullReason::First) };
    // A chunk takes about as much room in a manifest as an item. A list that is a large part of the
    // manifest is moved into the base at once.
    let chunks = shape.snapshots.delta_chunks;
    let repeated = chunks.saturating_mul(shape.backups_since_base.max(CHANGED_DIVISOR));
    if asked {
        Some(FullReason::Asked)
    } else if shape.is_changed
        && shape.delta_items.saturating_mul(CHANGED_DIVISOR) >= shape.base_items
    {
        Some(FullReason::Changed)
    } else if shape.backups_since_base >= BACKUPS_MAX {
        Some(FullReason::Old)
    } else if shape.bundles > BUNDLES_MAX || shape.snapshots.bundles > BUNDLES_KEPT_MAX {
        Some(FullReason::Bundles)
    } else if chunks >= CHUNKS_MIN && repeated >= shape.base_items + chunks {
        Some(FullReason::Chunks)
    } else {
        None
    }
}

/// Usage of a config bundle that the previous backup needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BundleUsage {
    pub(crate) bundle: BundleId,
    /// Estimated bytes of records that are still needed.
    pub(crate) live: u64,
    /// File size in bytes.
    pub(crate) total: u64,
}

/// Selects the bundles whose items a full manifest rereads and re-encrypts: those that are less
/// than half live, then those with the fewest live bytes until few enough remain. If sources that
/// are not read have further bundles, only half as many remain.
pub(crate) fn repack(usages: &[BundleUsage], is_shared: bool) -> BTreeSet<BundleId> {
    let half_dead = |usage: &&BundleUsage| usage.live.saturating_mul(2) < usage.total;
    let mut gone: BTreeSet<BundleId> =
        usages.iter().filter(half_dead).map(|usage| usage.bundle).collect();
    let mut kept: Vec<&BundleUsage> = usages.iter().filter(|usage| !half_dead(usage)).collect();
    // Reserve one slot for the bundle that receives the repacked items.
    let room = if is_shared { BUNDLES_KEPT_MAX / 2 } else { BUNDLES_KEPT_MAX } - 1;
    if kept.len() > room {
        kept.sort_by_key(|usage| (usage.live, usage.bundle));
        gone.extend(kept[..kept.len() - room].iter().map(|usage| usage.bundle));
    }
    gone
}

/// The facts, known before reading, that limit a backup's new config bundles.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SplitLimits {
    /// Number of older config bundles that the backup may keep.
    pub(crate) kept_bundles: usize,
    /// Number of bundles of all kinds that the previous backup needs, and the commit may drop.
    pub(crate) parent_bundles: usize,
    pub(crate) sources: usize,
    pub(crate) data_keys: usize,
    pub(crate) coordinators: usize,
}

/// Returns the number of config bundles into which a backup may split its new data.
///
/// Released coordinators enforce the limits of a commit, in `coordinator/core/src/limits.rs`. The
/// size here is an upper bound of their `CommitBackup::entry_bytes`.
pub(crate) fn new_bundles_max(limits: SplitLimits) -> usize {
    const ADDED_MAX: usize = 8;
    const COMMIT_BYTES_MAX: usize = 4096;
    /// The manifest, the key bundle and its wrapped keys.
    const OTHER_BUNDLES: usize = 3;
    // Two more coordinators may join during the backup.
    let bundle_bytes = 388 + 10 * (limits.coordinators + 2);
    let other_bytes = 256
        + OTHER_BUNDLES * bundle_bytes
        + 8 * limits.parent_bundles
        + 244 * limits.sources
        + 16 * limits.data_keys;
    let in_commit = COMMIT_BYTES_MAX.saturating_sub(other_bytes) / bundle_bytes;
    // Stay well below the count at which `repack` uploads live data again.
    let before_repacking = (BUNDLES_KEPT_MAX / 2).saturating_sub(limits.kept_bundles);
    in_commit.min(before_repacking).clamp(1, ADDED_MAX - OTHER_BUNDLES)
}

/// Returns whether any source is missing from the newest backup or failed in it.
pub(crate) fn lacks_a_source<'a>(
    mut sources: impl Iterator<Item = &'a str>,
    source_statuses: &[SourceStatus],
) -> bool {
    let is_read = |status: &SourceStatus| !matches!(status.state, Completeness::Failed(_));
    let has = |source: &str| {
        source_statuses.iter().any(|status| status.source == source && is_read(status))
    };
    !sources.all(has)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decide_source_needs_backup_until_read() {
        let status = |source: &str, state| SourceStatus { source: source.to_owned(), state };
        let away = || "out of reach".to_owned();
        for (state, expected) in [
            (Completeness::Complete, false),
            (Completeness::Incomplete(away()), false),
            (Completeness::Failed(away()), true),
        ] {
            let source_statuses = [status("a", Completeness::Complete), status("b", state)];
            assert_eq!(
                lacks_a_source(["a", "b"].into_iter(), &source_statuses),
                expected,
                "{source_statuses:?}"
            );
            assert!(lacks_a_source(["a", "c"].into_iter(), &source_statuses));
        }
    }

    const SMALL: DeltaStats = DeltaStats {
        base_items: 100,
        delta_items: 3,
        backups_since_base: 5,
        bundles: 7,
        is_changed: true,
        snapshots: SnapshotStats { delta_chunks: 0, bundles: 0 },
    };

    #[test]
    fn decide_moves_repeated_chunk_lists_into_the_base() {
        for (base_items, backups_since_base, delta_chunks, bundles, expected) in [
            // A snapshot of 1 GB is never repeated, even beside 10,000 objects.
            (10_000, 1, 4000, 5, Some(FullReason::Chunks)),
            (10_000, 16, 640, 1, None),
            (10_000, 17, 640, 1, Some(FullReason::Chunks)),
            (100, 63, 31, 16, None),
            (100, 1, 31, 17, Some(FullReason::Bundles)),
        ] {
            let snapshots = SnapshotStats { delta_chunks, bundles };
            let shape = DeltaStats { base_items, backups_since_base, snapshots, ..SMALL };
            assert_eq!(full_manifest_reason(Some(shape), false), expected, "{shape:?}");
        }
    }

    #[test]
    fn decide_full_or_delta() {
        for (base, asked, expected) in [
            (None, false, Some(FullReason::First)),
            (Some(SMALL), false, None),
            (Some(SMALL), true, Some(FullReason::Asked)),
            (Some(DeltaStats { delta_items: 24, ..SMALL }), false, None),
            (Some(DeltaStats { delta_items: 25, ..SMALL }), false, Some(FullReason::Changed)),
            (
                Some(DeltaStats { base_items: 0, delta_items: 0, ..SMALL }),
                false,
                Some(FullReason::Changed),
            ),
            (Some(DeltaStats { delta_items: 25, is_changed: false, ..SMALL }), false, None),
            (Some(DeltaStats { backups_since_base: 63, ..SMALL }), false, None),
            (Some(DeltaStats { backups_since_base: 64, ..SMALL }), false, Some(FullReason::Old)),
            (Some(DeltaStats { bundles: 48, ..SMALL }), false, None),
            (Some(DeltaStats { bundles: 49, ..SMALL }), false, Some(FullReason::Bundles)),
        ] {
            assert_eq!(full_manifest_reason(base, asked), expected, "{base:?} {asked}");
        }
    }

    #[test]
    fn decide_splits_only_within_commit_and_repack_limits() {
        let first = SplitLimits {
            kept_bundles: 0,
            parent_bundles: 0,
            sources: 1,
            data_keys: 1,
            coordinators: 3,
        };
        for (limits, expected) in [
            (first, 5),
            (SplitLimits { kept_bundles: 5, parent_bundles: 8, ..first }, 3),
            (SplitLimits { kept_bundles: 40, parent_bundles: 44, ..first }, 1),
            (SplitLimits { parent_bundles: 52, ..first }, 4),
            (SplitLimits { sources: 16, ..first }, 1),
            (SplitLimits { data_keys: 96, ..first }, 1),
            (SplitLimits { coordinators: 15, ..first }, 3),
        ] {
            assert_eq!(new_bundles_max(limits), expected, "{limits:?}");
        }
    }

    #[test]
    fn decide_repacks_sparse_and_excess_bundles() {
        let id = |n: u8| BundleId::from_bytes([n; 32]);
        let usage = |n, live, total| BundleUsage { bundle: id(n), live, total };
        assert_eq!(repack(&[], false), BTreeSet::new());
        assert_eq!(
            repack(&[usage(1, 50, 100), usage(2, 49, 100), usage(3, 0, 10)], false),
            BTreeSet::from([id(2), id(3)])
        );
        let many: Vec<BundleUsage> = (0..40).map(|n| usage(n, 100 + u64::from(n), 150)).collect();
        assert_eq!(repack(&many, true).len(), 33);
        let gone = repack(&many, false);
        assert_eq!(gone.len(), 25);
        assert!(gone.contains(&id(0)) && gone.contains(&id(24)) && !gone.contains(&id(25)));
    }
}
