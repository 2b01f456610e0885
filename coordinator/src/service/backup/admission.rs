//! Admission control for uploads: limits on concurrent streams per node and per cluster, and the
//! per-cluster storage quota.
//!
//! Limits are checked before the first byte is accepted. They are deliberately not part of the
//! replicated state: each node protects itself according to its own config.
//!
//! Lock poisoning is ignored, because the counters are consistent wherever a panic can occur.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use coordinator_core::{BundleRow, State};
use proto::ApiError;
use proto_types::{BundleId, ByteCount, ClusterId, Code, lock};

use coordinator_config::Limits;

/// The number of uploads that an agent needs at a time. More only make it faster, and never get the
/// second half of a coordinator's capacity.
const NECESSARY_STREAMS: usize = 4;

/// Tracks the uploads in progress. Clones share the counters.
#[derive(Clone)]
pub(crate) struct UploadAdmission {
    limits: Limits,
    counts: Arc<Mutex<UploadCounts>>,
}

#[derive(Default)]
struct UploadCounts {
    streams: usize,
    /// Contains only the clusters that are currently uploading.
    clusters: BTreeMap<ClusterId, ClusterUploads>,
}

#[derive(Clone, Copy, Default)]
struct ClusterUploads {
    streams: usize,
    bytes: u64,
}

/// Permit for an admitted upload. Dropping it releases the capacity.
pub(crate) struct UploadPermit {
    counts: Arc<Mutex<UploadCounts>>,
    cluster: ClusterId,
    bytes: u64,
}

impl UploadAdmission {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { limits, counts: Arc::default() }
    }

    /// Admits an upload of `bytes` bytes, or returns an error that names the exceeded limit.
    pub(crate) fn admit(
        &self,
        state: &State,
        cluster: ClusterId,
        bundle: BundleId,
        bytes: u64,
    ) -> Result<UploadPermit, ApiError> {
        // A bundle that a backup references already counts toward the quota, so uploading it again
        // adds nothing.
        let bytes = if state.bundle(&bundle).is_some() { 0 } else { bytes };
        let mut counts = self.lock();
        let in_flight = counts.clusters.get(&cluster).copied().unwrap_or_default();
        // Each stream can hold a window of unread data, so this limit is also a memory budget.
        let is_extra = in_flight.streams >= NECESSARY_STREAMS;
        if counts.streams >= self.limits.uploads_max / if is_extra { 2 } else { 1 } {
            return Err(exhausted(format!(
                "{} uploads are in progress on this coordinator; use another coordinator, or try \
                 again later",
                counts.streams
            )));
        }
        if in_flight.streams >= self.limits.uploads_per_cluster_max {
            return Err(exhausted(format!(
                "cluster {} has {} uploads in progress on this coordinator, the maximum set by \
                 limits.uploads_per_cluster_max; try again when one has finished",
                name_of(state, cluster),
                in_flight.streams
            )));
        }
        self.check_bytes(state, cluster, in_flight.bytes, bytes)?;
        counts.streams += 1;
        let entry = counts.clusters.entry(cluster).or_default();
        entry.streams += 1;
        entry.bytes += bytes;
        Ok(UploadPermit { counts: self.counts.clone(), cluster, bytes })
    }

    /// Rejects a commit that would exceed the cluster's quota. Its bundles may have been admitted
    /// one at a time or by other nodes.
    pub(crate) fn check_commit(
        &self,
        state: &State,
        cluster: ClusterId,
        added: impl Iterator<Item = (BundleId, u64)>,
    ) -> Result<(), ApiError> {
        let new = added.filter(|(id, _)| state.bundle(id).is_none()).map(|(_, bytes)| bytes).sum();
        self.check_bytes(state, cluster, 0, new)
    }

    fn check_bytes(
        &self,
        state: &State,
        cluster: ClusterId,
        in_flight: u64,
        more: u64,
    ) -> Result<(), ApiError> {
        let Some(limit) = self.limits.cluster_bytes_max else { return Ok(()) };
        let stored = stored_bytes(state.bundles(), cluster);
        if more == 0 || stored.saturating_add(in_flight).saturating_add(more) <= limit {
            return Ok(());
        }
        // The error is temporary if uploads are in progress, because they may still fail and free
        // the quota.
        let (code, in_flight) = match in_flight {
            0 => (Code::LimitReached, String::new()),
            bytes => {
                (Code::ResourceExhausted, format!(" and is uploading {}", ByteCount::new(bytes)))
            }
        };
        let message = format!(
            "cluster {} would exceed its quota of {} (limits.cluster_bytes_max): it stores \
             {}{in_flight}, and this upload adds {}; raise the limit on all coordinators, or keep \
             fewer backups",
            name_of(state, cluster),
            ByteCount::new(limit),
            ByteCount::new(stored),
            ByteCount::new(more),
        );
        Err(ApiError::new(code, message))
    }

    fn lock(&self) -> MutexGuard<'_, UploadCounts> {
        lock(&self.counts)
    }
}

impl Drop for UploadPermit {
    fn drop(&mut self) {
        let mut counts = lock(&self.counts);
        counts.streams -= 1;
        if let Some(in_flight) = counts.clusters.get_mut(&self.cluster) {
            in_flight.streams -= 1;
            in_flight.bytes -= self.bytes;
            if in_flight.streams == 0 {
                counts.clusters.remove(&self.cluster);
            }
        }
    }
}

/// Returns the total size of the bundles that a cluster's backups reference, counting one replica.
/// Called only if a quota is set, because it scans all bundles in the fleet (about 1 ms per
/// 10,000).
fn stored_bytes<'a>(
    bundles: impl Iterator<Item = (&'a BundleId, &'a BundleRow)>,
    cluster: ClusterId,
) -> u64 {
    let own = bundles.filter(|(_, row)| row.facts.cluster == cluster);
    own.map(|(_, row)| row.facts.bytes).sum()
}

fn name_of(state: &State, cluster: ClusterId) -> String {
    state.cluster(&cluster).map_or_else(|| cluster.short(), |row| row.name.clone())
}

fn exhausted(message: String) -> ApiError {
    ApiError::new(Code::ResourceExhausted, message)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use coordinator_core::BundleFacts;
    use proto_types::BundleKind;

    use super::*;

    const HARBOUR: ClusterId = ClusterId::from_bytes([1; 16]);
    const VILLAGE: ClusterId = ClusterId::from_bytes([2; 16]);

    fn admission(limits: Limits) -> UploadAdmission {
        UploadAdmission::new(limits)
    }

    fn admit(
        admission: &UploadAdmission,
        cluster: ClusterId,
        bytes: u64,
    ) -> Result<UploadPermit, String> {
        let bundle = BundleId::of(b"new");
        admission.admit(&State::new(), cluster, bundle, bytes).map_err(|error| {
            assert!(matches!(error.code(), Code::ResourceExhausted | Code::LimitReached));
            error.to_string()
        })
    }

    #[test]
    fn extra_streams_leave_half_of_the_capacity_to_necessary_ones() {
        let admission = admission(Limits { uploads_max: 12, ..Limits::default() });
        let admit_all =
            |cluster| Vec::from_iter((0..8).map_while(|_| admit(&admission, cluster, 1).ok()));
        let (first, second) = (admit_all(HARBOUR), admit_all(VILLAGE));
        assert_eq!((first.len(), second.len()), (6, 4));
    }

    #[test]
    fn one_cluster_cannot_use_all_upload_streams() {
        let limits = Limits { uploads_max: 3, uploads_per_cluster_max: 2, ..Limits::default() };
        let admission = admission(limits);
        let first = admit(&admission, HARBOUR, 1).unwrap();
        let _second = admit(&admission, HARBOUR, 1).unwrap();
        let refused = admit(&admission, HARBOUR, 1).err().unwrap();
        assert!(refused.contains(" 2 uploads"), "{refused}");
        assert!(refused.contains("limits.uploads_per_cluster_max"), "{refused}");

        let _other = admit(&admission, VILLAGE, 1).unwrap();
        let refused = admit(&admission, VILLAGE, 1).err().unwrap();
        assert!(refused.contains("3 uploads"), "{refused}");
        // A finished upload frees a slot for any cluster.
        drop(first);
        admit(&admission, VILLAGE, 1).unwrap();
        admit(&admission, HARBOUR, 1).unwrap();
    }

    #[test]
    fn what_is_uploading_counts_toward_quota_until_finished() {
        let limits = Limits { cluster_bytes_max: Some(10 << 20), ..Limits::default() };
        let admission = admission(limits);
        let first = admit(&admission, HARBOUR, 9 << 20).unwrap();
        let refused = admit(&admission, HARBOUR, 2 << 20).err().unwrap();
        assert_eq!(
            refused,
            format!(
                "cluster {} would exceed its quota of 10.0 MiB (limits.cluster_bytes_max): it stores 0 B \
                 and is uploading 9.0 MiB, and this upload adds 2.0 MiB; raise the limit on all \
                 coordinators, or keep fewer backups",
                HARBOUR.short()
            )
        );
        let _other = admit(&admission, VILLAGE, 10 << 20).unwrap();
        let small = admit(&admission, HARBOUR, 1).unwrap();
        drop(first);
        assert!(admit(&admission, HARBOUR, 10 << 20).is_err(), "the small one is under way");
        admit(&admission, HARBOUR, (10 << 20) - 1).unwrap();
        drop(small);
        assert!(admit(&admission, HARBOUR, (10 << 20) + 1).is_err());
        assert_eq!(admission.lock().clusters.len(), 1, "only the one that uploads is kept");
    }

    #[test]
    fn a_commit_over_quota_is_rejected() {
        let check = |limit, added: &[u64]| {
            let limits = Limits { cluster_bytes_max: limit, ..Limits::default() };
            let added = added.iter().map(|bytes| (BundleId::of(&bytes.to_le_bytes()), *bytes));
            admission(limits).check_commit(&State::new(), HARBOUR, added)
        };
        assert!(check(Some(10), &[4, 6]).is_ok());
        assert_eq!(check(Some(10), &[4, 7]).unwrap_err().code(), Code::LimitReached);
        assert!(check(None, &[u64::MAX]).is_ok(), "without a limit there is none");
    }

    #[test]
    fn only_the_clusters_own_bundles_count() {
        let row = |cluster, bytes| BundleRow {
            facts: Arc::new(BundleFacts {
                cluster,
                kind: BundleKind::Config,
                bytes,
                dek_ids: Vec::new(),
                predecessor: None,
                base: None,
                recovery: 0,
            }),
            holders: BTreeSet::new(),
            in_log: false,
            read_fails: false,
            backups: 1,
            object: None,
        };
        let rows = [
            (BundleId::of(b"a"), row(HARBOUR, 5)),
            (BundleId::of(b"b"), row(VILLAGE, 70)),
            (BundleId::of(b"c"), row(HARBOUR, 6)),
        ];
        assert_eq!(stored_bytes(rows.iter().map(|(id, row)| (id, row)), HARBOUR), 11);
    }
}
