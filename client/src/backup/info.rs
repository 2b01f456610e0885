//! The serializable summary of one backup: its ID, times, size and the status of each source.

use backup::store::{BackupInfo, SourceStatusInfo};
use backup::text::stored_text;
use proto::v1;
use proto_types::LogTime;
use serde::Serialize;

use crate::datetime;

/// A backup.
#[derive(Debug, Clone, Serialize)]
pub struct BackupView {
    /// The backup ID: `CLUSTER@SEQUENCE`.
    pub point: String,
    /// The cluster's name.
    pub cluster: String,
    pub cluster_id: String,
    /// Sequence number within the cluster, starting at 1.
    pub sequence: u64,
    /// Time at which the coordinators committed the backup, RFC 3339.
    pub committed: String,
    /// `committed` in milliseconds since the Unix epoch.
    pub committed_ms: u64,
    /// Time at which the agent read the sources, by the agent's clock, RFC 3339.
    pub taken: String,
    /// `taken` in milliseconds since the Unix epoch.
    pub taken_ms: u64,
    /// The agent's epoch.
    pub epoch: u64,
    /// The key lineage, which increases each time a new chain of keys starts.
    pub lineage: u32,
    /// Whether every source is complete and all required bundles are available.
    pub proved: bool,
    /// The status of each source.
    pub proofs: Vec<SourceStatusView>,
    /// Number of items.
    pub items: u64,
    /// Plaintext size of the items, in bytes.
    pub logical_bytes: u64,
    /// Encrypted bytes that this backup added.
    pub added_bytes: u64,
    /// Whether the backup is only a signed statement that nothing changed.
    pub unchanged: bool,
    /// Whether the manifest is full rather than incremental.
    pub full: bool,
    /// The manifest's bundle ID.
    pub manifest: Option<String>,
    /// The full manifest on which an incremental manifest is based.
    pub base_manifest: Option<String>,
    /// The key bundle that decrypts this backup.
    pub key_bundle: Option<String>,
    /// The wrapped keys for the key bundle.
    pub wraps: Option<String>,
    /// Number of required bundles that no coordinator can read. If nonzero, the backup cannot be
    /// restored.
    pub absent_bundles: u64,
    /// How many of those are in the bucket, but archived or otherwise unreadable.
    pub unreadable_bundles: u64,
    /// Number of required bundles that are in the bucket, according to the Raft log.
    pub bucket_bundles: u64,
    /// Time at which all of those bundles were seen in the bucket, RFC 3339. `None` if no
    /// coordinator could check.
    pub bucket_seen: Option<String>,
    /// The Raft log index, or `None` for a backup read from a file.
    pub log_index: Option<u64>,
    /// Whether this is a safety file, which is taken later than the backup whose metadata it
    /// carries.
    #[serde(skip)]
    pub safety_file: bool,
    /// All required bundles. Set only when a single backup is shown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bundles: Vec<BundleView>,
}

/// The backup status of one source.
#[derive(Debug, Clone, Serialize)]
pub struct SourceStatusView {
    /// Kind of the source.
    pub source: String,
    /// `proved`, `unproved` or `failed`.
    pub state: &'static str,
    /// The reason why the source is not complete, or empty if it is.
    pub reason: String,
}

/// A bundle that a backup needs.
#[derive(Debug, Clone, Serialize)]
pub struct BundleView {
    /// SHA-256 hash of the bundle.
    pub id: String,
    /// `config`, `key`, `manifest` or `wraps`.
    pub kind: String,
    pub bytes: u64,
    /// IDs of the coordinators that are known to store the bundle.
    pub holders: Vec<u64>,
    /// Whether the bundle is in the bucket.
    pub in_bucket: bool,
    /// Whether the bundle was replicated through the Raft log. A quorum has it, but the holders are
    /// not yet recorded.
    pub in_log: bool,
}

impl From<&v1::Point> for BackupView {
    fn from(backup: &v1::Point) -> Self {
        let source_statuses: Vec<SourceStatusView> =
            backup.proofs.iter().map(SourceStatusView::from).collect();
        Self {
            point: backup.id().to_string(),
            cluster: backup.cluster_name.clone(),
            cluster_id: hex::encode(&backup.cluster_id),
            sequence: backup.sequence,
            committed: time(backup.committed_ms),
            committed_ms: backup.committed_ms,
            taken: time(backup.taken_ms),
            taken_ms: backup.taken_ms,
            epoch: backup.epoch,
            lineage: backup.lineage,
            proved: source_statuses.iter().all(|status| status.state == "proved")
                && backup.absent_bundles == 0
                && (backup.bucket_bundles == 0 || backup.bucket_seen_ms > 0),
            proofs: source_statuses,
            items: backup.items,
            logical_bytes: backup.logical_bytes,
            added_bytes: backup.added_bytes,
            unchanged: backup.unchanged,
            full: backup.base_manifest_id.is_empty(),
            manifest: non_empty_hex(&backup.manifest_id),
            base_manifest: non_empty_hex(&backup.base_manifest_id),
            key_bundle: non_empty_hex(&backup.key_bundle_id),
            wraps: non_empty_hex(&backup.wraps_id),
            absent_bundles: backup.absent_bundles,
            unreadable_bundles: backup.unreadable_bundles,
            bucket_bundles: backup.bucket_bundles,
            bucket_seen: (backup.bucket_seen_ms > 0).then(|| time(backup.bucket_seen_ms)),
            log_index: Some(backup.log_index),
            safety_file: false,
            bundles: backup.bundles.iter().map(BundleView::from).collect(),
        }
    }
}

/// Converts the backup metadata in an export, which has neither bundle holders nor a log index.
impl From<&BackupInfo> for BackupView {
    fn from(info: &BackupInfo) -> Self {
        let source_statuses: Vec<SourceStatusView> =
            info.proofs.iter().map(SourceStatusView::from).collect();
        Self {
            point: info.id().to_string(),
            cluster: info.cluster_name.clone(),
            cluster_id: info.cluster.to_string(),
            sequence: info.sequence.get(),
            committed: datetime::rfc3339(info.committed_ms),
            committed_ms: info.committed_ms.as_millis(),
            taken: datetime::rfc3339(info.taken_ms),
            taken_ms: info.taken_ms.as_millis(),
            epoch: info.epoch.get(),
            lineage: info.lineage,
            proved: source_statuses.iter().all(|status| status.state == "proved"),
            proofs: source_statuses,
            items: info.items,
            logical_bytes: info.logical_bytes,
            added_bytes: info.added_bytes,
            unchanged: info.is_unchanged(),
            full: info.base.is_none(),
            manifest: Some(info.manifest.to_string()),
            base_manifest: info.base.map(|base| base.to_string()),
            key_bundle: Some(info.key_bundle.to_string()),
            wraps: Some(info.wraps.to_string()),
            absent_bundles: 0,
            unreadable_bundles: 0,
            bucket_bundles: 0,
            bucket_seen: None,
            log_index: None,
            safety_file: false,
            bundles: info
                .bundles
                .iter()
                .map(|bundle| BundleView {
                    id: bundle.id.to_string(),
                    kind: bundle.kind.clone(),
                    bytes: bundle.bytes,
                    holders: Vec::new(),
                    in_bucket: false,
                    in_log: false,
                })
                .collect(),
        }
    }
}

/// The displayed word for a source's `state` in JSON.
pub fn status_word(state: &str) -> &'static str {
    match state {
        "proved" => "complete",
        "failed" => "failed",
        _ => "incomplete",
    }
}

impl From<&SourceStatusInfo> for SourceStatusView {
    fn from(status: &SourceStatusInfo) -> Self {
        let state = match status.state.as_str() {
            "proved" => "proved",
            "failed" => "failed",
            _ => "unproved",
        };
        Self { source: status.source.clone(), state, reason: stored_text::reason(&status.reason) }
    }
}

impl From<&v1::SourceProof> for SourceStatusView {
    fn from(status: &v1::SourceProof) -> Self {
        let state = match status.state() {
            v1::ProofState::Proved => "proved",
            v1::ProofState::Failed => "failed",
            // Treat an unknown state from a newer coordinator as incomplete.
            v1::ProofState::Unproved | v1::ProofState::Unspecified => "unproved",
        };
        Self { source: status.source.clone(), state, reason: stored_text::reason(&status.reason) }
    }
}

impl From<&v1::BundleInfo> for BundleView {
    fn from(bundle: &v1::BundleInfo) -> Self {
        Self {
            id: hex::encode(&bundle.bundle_id),
            kind: bundle.kind.clone(),
            bytes: bundle.bytes,
            holders: bundle.holders.clone(),
            in_bucket: bundle.in_bucket,
            in_log: bundle.in_log,
        }
    }
}

impl BackupView {
    /// Returns the backup type in one word.
    pub const fn backup_type(&self) -> &'static str {
        match (self.unchanged, self.full) {
            (true, _) => "unchanged",
            (false, true) => "full",
            (false, false) => "incremental",
        }
    }

    /// The backup's status in one word.
    pub fn status(&self) -> &'static str {
        if self.absent_bundles > self.unreadable_bundles {
            "damaged"
        } else if self.unreadable_bundles > 0 {
            "unreadable"
        } else if self.proofs.iter().any(|status| status.state == "failed") {
            "failed"
        } else if self.is_bucket_unchecked() {
            "unchecked"
        } else if self.proved {
            "complete"
        } else {
            "incomplete"
        }
    }

    /// Like [`Self::status`], but a complete backup without any content is `empty`.
    pub fn condition(&self) -> &'static str {
        match self.status() {
            "complete" if self.items == 0 || self.logical_bytes == 0 => "empty",
            status => status,
        }
    }

    /// Returns whether the backup has bundles in the bucket that no coordinator could check.
    pub const fn is_bucket_unchecked(&self) -> bool {
        self.bucket_bundles > 0 && self.bucket_seen.is_none()
    }
}

/// Hex-encodes an ID, or returns `None` if it is empty.
pub(crate) fn non_empty_hex(bytes: &[u8]) -> Option<String> {
    (!bytes.is_empty()).then(|| hex::encode(bytes))
}

pub(super) fn time(millis: u64) -> String {
    datetime::rfc3339(LogTime::from_millis(millis))
}
