//! Text and JSON output for backups.

use agent::escape::plain;
use agent::point_store::{PointInfo, ProofInfo};
use agent::stored_text;
use client::datetime;
use jiff::tz::TimeZone;
use proto::v1;
use proto_types::LogTime;
use serde::Serialize;

use super::{id, size, time};
use crate::output::{TextTable, count, is_wide};

/// A backup.
#[derive(Debug, Clone, Serialize)]
pub struct PointView {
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
    pub proofs: Vec<ProofView>,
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
    /// Number of required bundles that no coordinator stores. If nonzero, the backup cannot be
    /// restored.
    pub absent_bundles: u64,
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
pub struct ProofView {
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

impl From<&v1::Point> for PointView {
    fn from(point: &v1::Point) -> Self {
        let proofs: Vec<ProofView> = point.proofs.iter().map(ProofView::from).collect();
        Self {
            point: format!("{}@{}", point.cluster_name, point.sequence),
            cluster: point.cluster_name.clone(),
            cluster_id: hex::encode(&point.cluster_id),
            sequence: point.sequence,
            committed: time(point.committed_ms),
            committed_ms: point.committed_ms,
            taken: time(point.taken_ms),
            taken_ms: point.taken_ms,
            epoch: point.epoch,
            lineage: point.lineage,
            proved: proofs.iter().all(|proof| proof.state == "proved")
                && point.absent_bundles == 0
                && (point.bucket_bundles == 0 || point.bucket_seen_ms > 0),
            proofs,
            items: point.items,
            logical_bytes: point.logical_bytes,
            added_bytes: point.added_bytes,
            unchanged: point.unchanged,
            full: point.base_manifest_id.is_empty(),
            manifest: id(&point.manifest_id),
            base_manifest: id(&point.base_manifest_id),
            key_bundle: id(&point.key_bundle_id),
            wraps: id(&point.wraps_id),
            absent_bundles: point.absent_bundles,
            bucket_bundles: point.bucket_bundles,
            bucket_seen: (point.bucket_seen_ms > 0).then(|| time(point.bucket_seen_ms)),
            log_index: Some(point.log_index),
            safety_file: false,
            bundles: point.bundles.iter().map(BundleView::from).collect(),
        }
    }
}

/// Converts the backup metadata in an export, which has neither bundle holders nor a log index.
impl From<&PointInfo> for PointView {
    fn from(info: &PointInfo) -> Self {
        let proofs: Vec<ProofView> = info.proofs.iter().map(ProofView::from).collect();
        Self {
            point: format!("{}@{}", info.cluster_name, info.sequence),
            cluster: info.cluster_name.clone(),
            cluster_id: info.cluster.to_string(),
            sequence: info.sequence.get(),
            committed: datetime::rfc3339(info.committed_ms),
            committed_ms: info.committed_ms.as_millis(),
            taken: datetime::rfc3339(info.taken_ms),
            taken_ms: info.taken_ms.as_millis(),
            epoch: info.epoch.get(),
            lineage: info.lineage,
            proved: proofs.iter().all(|proof| proof.state == "proved"),
            proofs,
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

impl From<&ProofInfo> for ProofView {
    fn from(proof: &ProofInfo) -> Self {
        let state = match proof.state.as_str() {
            "proved" => "proved",
            "failed" => "failed",
            _ => "unproved",
        };
        Self { source: proof.source.clone(), state, reason: stored_text::reason(&proof.reason) }
    }
}

impl From<&v1::SourceProof> for ProofView {
    fn from(proof: &v1::SourceProof) -> Self {
        let state = match proof.state() {
            v1::ProofState::Proved => "proved",
            v1::ProofState::Failed => "failed",
            // Treat an unknown state from a newer coordinator as incomplete.
            v1::ProofState::Unproved | v1::ProofState::Unspecified => "unproved",
        };
        Self { source: proof.source.clone(), state, reason: stored_text::reason(&proof.reason) }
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

impl PointView {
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
        if self.absent_bundles > 0 {
            "damaged"
        } else if self.proofs.iter().any(|proof| proof.state == "failed") {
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
    const fn is_bucket_unchecked(&self) -> bool {
        self.bucket_bundles > 0 && self.bucket_seen.is_none()
    }

    /// Renders the backup's details, one per line.
    pub fn describe(&self, zone: &TimeZone) -> String {
        let taken = LogTime::from_millis(self.taken_ms);
        let committed_ms = LogTime::from_millis(self.committed_ms);
        let committed = datetime::local(committed_ms, zone);
        let mut facts = vec![
            ("backup", self.point.clone()),
            ("committed", committed),
            ("taken", format!("{} (agent's clock)", datetime::local(taken, zone))),
            ("type", self.backup_type().to_owned()),
            ("items", self.items.to_string()),
            ("size", size(self.logical_bytes)),
            ("added", format!("{} (encrypted)", size(self.added_bytes))),
            ("status", self.condition().to_owned()),
        ];
        if is_wide() {
            facts.push(("epoch", self.epoch.to_string()));
            facts.push(("manifest", self.manifest.clone().unwrap_or_default()));
            facts.extend(self.base_manifest.clone().map(|base| ("base", base)));
            facts.push(("key bundle", self.key_bundle.clone().unwrap_or_default()));
        }
        let mut text: String =
            facts.iter().map(|(name, value)| format!("{name:<11} {}\n", plain(value))).collect();
        if let Some(warning) = time_skew_warning(taken, committed_ms).filter(|_| !self.safety_file)
        {
            text.push_str(&format!("{:<11} {warning}\n", "warning"));
        }
        if self.absent_bundles > 0 {
            text.push_str(&format!(
                "{:<11} this backup cannot be restored: no coordinator has an intact copy of {}\n",
                "damaged",
                count(self.absent_bundles, "bundle")
            ));
        }
        if self.bucket_bundles > 0 {
            let seen = match &self.bucket_seen {
                Some(at) => format!("last checked at {at}"),
                None => {
                    "unchecked because no coordinator can reach the bucket; run `strongroom status`"
                        .to_owned()
                }
            };
            let bundles = count(self.bucket_bundles, "bundle");
            text.push_str(&format!("{:<11} {bundles}, {seen}\n", "bucket"));
        }
        for proof in self.proofs.iter().filter(|proof| proof.state != "proved") {
            let (source, reason) = (plain(&proof.source), plain(&proof.reason));
            text.push_str(&format!("{:<11} {source}: {reason}\n", status_word(proof.state)));
        }
        if is_wide() && !self.bundles.is_empty() {
            let mut rows = TextTable::new(&["KIND", "SIZE", "STORED ON", "BUNDLE"]);
            let mut bundles: Vec<&BundleView> = self.bundles.iter().collect();
            bundles.sort_by_key(|bundle| &bundle.kind);
            for bundle in bundles {
                let holders: Vec<String> = bundle.holders.iter().map(u64::to_string).collect();
                rows.push([
                    bundle.kind.clone(),
                    size(bundle.bytes),
                    match (&holders[..], bundle.in_log) {
                        ([], _) if bundle.in_bucket => "bucket".to_owned(),
                        ([], true) => "quorum".to_owned(),
                        ([], false) => "-".to_owned(),
                        _ => holders.join(","),
                    },
                    bundle.id.clone(),
                ]);
            }
            text.push('\n');
            text.push_str(&rows.render());
        }
        text
    }
}

/// Largest difference between the agent's timestamp and the commit time that causes no warning.
const TIME_SKEW_MAX_MS: u64 = 10 * 60 * 1000;

/// Returns a warning if a backup was taken long before or after it was committed.
///
/// `taken` comes from the agent's clock and is signed. `committed` comes from the coordinators and
/// is the time that `--at` matches.
pub fn time_skew_warning(taken: LogTime, committed: LogTime) -> Option<String> {
    let (early, late) = (committed.millis_since(taken), taken.millis_since(committed));
    if early.max(late) <= TIME_SKEW_MAX_MS {
        return None;
    }
    Some(if early > 0 {
        format!(
            "taken {} before it was committed, so its data is older than the time that --at matches. \
             Either the upload was slow or the agent's clock is behind the coordinators'",
            datetime::age(taken, committed)
        )
    } else {
        format!(
            "taken {} after it was committed, so the agent's clock is ahead of the coordinators'. \
             --at uses the coordinators' time",
            datetime::age(committed, taken)
        )
    })
}

/// Renders backups as a table, newest first.
pub fn point_rows(points: &[PointView], zone: &TimeZone, now: LogTime) -> String {
    let mut rows =
        TextTable::new(&["BACKUP", "COMMITTED", "AGE", "TYPE", "ITEMS", "SIZE", "ADDED", "STATUS"])
            .wide_only(&["TYPE"]);
    for point in points {
        let committed = LogTime::from_millis(point.committed_ms);
        rows.push([
            point.point.clone(),
            datetime::local(committed, zone),
            datetime::age(committed, now),
            point.backup_type().to_owned(),
            point.items.to_string(),
            size(point.logical_bytes),
            size(point.added_bytes),
            point.condition().to_owned(),
        ]);
    }
    rows.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMITTED_MS: u64 = 1_795_269_930_125;
    const MINUTE_MS: i64 = 60_000;

    fn taken(offset_ms: i64) -> LogTime {
        LogTime::from_millis(COMMITTED_MS.checked_add_signed(offset_ms).unwrap())
    }

    #[test]
    fn times_far_apart_produce_a_warning() {
        for (offset_ms, said) in [
            (0, None),
            (-10 * MINUTE_MS, None),
            (10 * MINUTE_MS, None),
            (-10 * MINUTE_MS - 1, Some("taken 10min before it was committed")),
            (10 * MINUTE_MS + 1, Some("taken 10min after it was committed")),
            (-180 * MINUTE_MS, Some("taken 3h before it was committed")),
            (3 * 1440 * MINUTE_MS, Some("taken 3d after it was committed")),
        ] {
            let told = time_skew_warning(taken(offset_ms), LogTime::from_millis(COMMITTED_MS));
            match (&told, said) {
                (None, None) => {}
                (Some(told), Some(said)) => assert!(told.starts_with(said), "{told}"),
                (told, said) => panic!("{offset_ms}: {told:?}, not {said:?}"),
            }
        }
    }

    #[test]
    fn a_backup_shows_its_taken_and_committed_times() {
        let point = |offset_ms| v1::Point {
            cluster_name: "harbour".to_owned(),
            sequence: 7,
            committed_ms: COMMITTED_MS,
            taken_ms: taken(offset_ms).as_millis(),
            ..v1::Point::default()
        };
        let text = PointView::from(&point(-5000)).describe(&TimeZone::UTC);
        let lines: Vec<&str> = text.lines().skip(1).take(2).collect();
        let committed = "committed   2026-11-21 14:05:30";
        assert_eq!(lines, [committed, "taken       2026-11-21 14:05:25 (agent's clock)"]);
        assert!(!text.contains("\nwarning "), "{text}");
        let text = PointView::from(&point(-60 * MINUTE_MS)).describe(&TimeZone::UTC);
        assert!(text.contains("\nwarning     taken 60min before it was committed"), "{text}");
        let safety = PointView { safety_file: true, ..PointView::from(&point(60 * MINUTE_MS)) };
        assert!(!safety.describe(&TimeZone::UTC).contains("\nwarning "));
    }

    #[test]
    fn backup_without_content_is_listed_as_empty() {
        for (items, status) in [(0, "empty"), (1, "complete")] {
            let point = v1::Point { items, logical_bytes: items, ..v1::Point::default() };
            let view = PointView::from(&point);
            assert!(view.proved, "JSON does not distinguish them");
            let table = point_rows(&[view], &TimeZone::UTC, LogTime::ZERO);
            assert!(table.trim_end().ends_with(status), "{table}");
        }
    }
}
