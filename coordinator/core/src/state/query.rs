//! Read-only queries on the state: garbage collection, expiry, replication and status.
//!
//! The caller is responsible for making a read linearizable (R4).

use std::collections::BTreeSet;

use proto_types::{BundleId, ClusterId, LeaseId, LogTime, NodeId, Sequence, SessionId};

use super::State;
use crate::limits::{EXPIRED_MAX, SESSION_IDLE_MS};
use crate::model::{BackupRow, BundleRow, Cluster, Finding, FindingKey, FindingScope, UploadLease};

/// A bundle that some voters lack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnderReplicatedBundle {
    pub bundle: BundleId,
    /// Voters that lack the bundle. Never empty.
    pub missing: BTreeSet<NodeId>,
    /// Nodes to fetch the bundle from. Empty if no copy is known.
    pub holders: BTreeSet<NodeId>,
}

/// A bundle that a node needs to fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingBundle {
    pub bundle: BundleId,
    /// The bundle's file size.
    pub bytes: u64,
    /// Nodes to fetch the bundle from. Empty if no copy is known.
    pub holders: BTreeSet<NodeId>,
}

/// A cluster's summary for `status`.
#[derive(Debug, Clone)]
pub struct ClusterStatus<'a> {
    pub cluster: &'a Cluster,
    /// The newest backup.
    pub newest: Option<&'a BackupRow>,
    /// The last good backup, in which every source is complete.
    pub newest_complete: Option<&'a BackupRow>,
    /// Number of backups.
    pub backups: u64,
    /// Number of active uploads.
    pub uploads: u64,
    /// Number of open findings.
    pub findings: u64,
}

impl State {
    /// Returns the warnings that a user has accepted.
    pub fn accepted_findings(&self) -> impl Iterator<Item = &crate::model::FindingKey> {
        self.accepted_findings.iter()
    }

    /// Returns whether a committed backup, an active upload or an active read needs the bundle
    /// (B2), or it has replaced wrapped keys that the newest snapshot may list.
    ///
    /// A node may delete a bundle only if this returns `false` and the lease under which it was
    /// uploaded has ended.
    pub fn is_needed(&self, bundle: &BundleId) -> bool {
        self.bundles.get(bundle).is_some_and(|row| row.backups > 0)
            || self.uploads.values().any(|lease| lease.pinned.contains(bundle))
            || self.reads.values().any(|lease| lease.pinned.contains(bundle))
            || self.keys.replaced.contains_key(bundle)
    }

    /// Returns whether an upload lease, read lease or snapshot restore is active, that is, opened
    /// and not yet ended by a log entry.
    pub fn lease_live(&self, lease: &LeaseId) -> bool {
        self.uploads.contains_key(lease)
            || self.reads.contains_key(lease)
            || self.restore.as_ref().is_some_and(|restore| restore.id == *lease)
    }

    /// Returns whether bundles may be uploaded under this ID, which must belong to an active upload
    /// or snapshot restore.
    pub fn accepts_bundles_for(&self, lease: &LeaseId) -> bool {
        self.uploads.contains_key(lease)
            || self.restore.as_ref().is_some_and(|restore| restore.id == *lease)
    }

    /// Returns the cluster of an active upload or read lease.
    pub fn lease_cluster(&self, lease: &LeaseId) -> Option<ClusterId> {
        let upload = self.uploads.get(lease).map(|lease| lease.cluster);
        upload.or_else(|| self.reads.get(lease).map(|lease| lease.cluster))
    }

    /// Returns a cluster's active uploads.
    pub fn uploads_of<'a>(
        &'a self,
        cluster: &'a ClusterId,
    ) -> impl Iterator<Item = (&'a LeaseId, &'a UploadLease)> {
        self.uploads.iter().filter(move |(_, lease)| lease.cluster == *cluster)
    }

    /// Returns the leases that have expired at `time`, up to the limit for one `ExpireLeases`.
    pub fn leases_due(&self, time: LogTime) -> Vec<LeaseId> {
        let uploads = self.uploads.iter().map(|(id, lease)| (id, lease.expires));
        let reads = self.reads.iter().map(|(id, lease)| (id, lease.expires));
        let due = uploads.chain(reads).filter(|(_, expires)| *expires <= time);
        due.map(|(id, _)| *id).take(EXPIRED_MAX).collect()
    }

    /// Returns the sessions that have been idle for [`SESSION_IDLE_MS`] at `time`, up to the limit
    /// for one `ExpireSessions`.
    pub fn sessions_due(&self, time: LogTime) -> Vec<SessionId> {
        let due = self.sessions.iter().filter(|(_, session)| is_idle(session.last_used, time));
        due.map(|(id, _)| *id).take(EXPIRED_MAX).collect()
    }

    /// Returns the bundles that at least one of `voters` lacks, ordered by ID.
    pub fn under_replicated(&self, voters: &BTreeSet<NodeId>) -> Vec<UnderReplicatedBundle> {
        self.bundles
            .iter()
            // The holders of a bundle that was replicated through the log are not known yet.
            .filter(|(_, row)| self.wants_copies(row) && !row.in_log)
            .filter(|(_, row)| !voters.is_subset(&row.holders))
            .map(|(bundle, row)| UnderReplicatedBundle {
                bundle: *bundle,
                missing: voters.difference(&row.holders).copied().collect(),
                holders: row.holders.clone(),
            })
            .collect()
    }

    /// Returns the bundles that `node` lacks, ordered by ID.
    pub fn missing_on(&self, node: NodeId) -> Vec<MissingBundle> {
        self.bundles
            .iter()
            .filter(|(_, row)| self.wants_copies(row) && !row.in_log)
            .filter(|(_, row)| !row.holders.contains(&node))
            .map(|(bundle, row)| MissingBundle {
                bundle: *bundle,
                bytes: row.facts.bytes,
                holders: row.holders.clone(),
            })
            .collect()
    }

    /// Returns the bundles that a backup requires, with their rows.
    pub fn bundles_of<'a>(
        &'a self,
        backup: &'a BackupRow,
    ) -> impl Iterator<Item = (&'a BundleId, &'a BundleRow)> {
        // Every required bundle has a row: `commit` creates it, and it outlives the backup.
        backup.needs.iter().filter_map(|id| self.bundle(id).map(|row| (id, row)))
    }

    /// Returns a cluster's newest backup.
    pub fn newest_backup(&self, cluster: &ClusterId) -> Option<&BackupRow> {
        self.backups(cluster).next_back()
    }

    /// The last good backup of a cluster: complete, not known to be damaged, and neither empty nor taken
    /// since one of its sources became empty.
    pub fn newest_complete_backup(&self, cluster: &ClusterId) -> Option<&BackupRow> {
        let last = self.last_before_emptied(cluster).unwrap_or(Sequence::new(u64::MAX));
        let mut backups = self.backups(cluster).rev().skip_while(|backup| backup.sequence > last);
        backups.find(|backup| {
            backup.is_complete() && !backup.is_empty() && self.absent_of(backup) == 0
        })
    }

    /// Returns a cluster's newest backup that was committed at or before `time`.
    pub fn backup_at(&self, cluster: &ClusterId, time: LogTime) -> Option<&BackupRow> {
        self.backups(cluster).rev().find(|backup| backup.committed <= time)
    }

    /// Returns the status of one cluster.
    pub fn cluster_status(&self, id: &ClusterId) -> Option<ClusterStatus<'_>> {
        let cluster = self.cluster(id)?;
        let findings = self.findings_of(FindingScope::Cluster(*id));
        Some(ClusterStatus {
            cluster,
            newest: self.newest_backup(id),
            newest_complete: self.newest_complete_backup(id),
            backups: self.backups(id).count() as u64,
            uploads: self.uploads.values().filter(|lease| lease.cluster == *id).count() as u64,
            findings: findings.filter(|it| self.is_listed(it.0)).count() as u64,
        })
    }

    /// Returns the status of every cluster, ordered by ID.
    pub fn status(&self) -> Vec<ClusterStatus<'_>> {
        self.clusters.keys().filter_map(|id| self.cluster_status(id)).collect()
    }

    /// Returns the commit time of a cluster's newest backup, including an unchanged one, or its
    /// registration time if it has none.
    pub fn last_contact(&self, cluster: &Cluster) -> LogTime {
        let newest = self.backups(&cluster.id).next_back();
        newest.map_or(cluster.registered, |backup| backup.committed)
    }

    /// Returns the findings of one scope, ordered by kind and subject.
    pub fn findings_of(
        &self,
        scope: FindingScope,
    ) -> impl Iterator<Item = (&FindingKey, &Finding)> {
        let first = FindingKey { scope, kind: String::new(), subject: String::new(), loss: 0 };
        self.findings
            .range(first..)
            .take_while(move |(key, _)| key.scope == scope)
            .map(|(key, finding)| (key, finding.as_ref()))
    }
}

/// Returns whether a session that was last used at `last_used` may be removed at `time`.
pub(crate) fn is_idle(last_used: LogTime, time: LogTime) -> bool {
    time.millis_since(last_used) >= SESSION_IDLE_MS
}

#[cfg(test)]
#[path = "query_tests.rs"]
mod tests;
