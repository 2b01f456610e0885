//! Describes the replicated state in the messages of the gRPC API. Coordinators use it to answer
//! requests, and clients use it to read a bucket's catalog without a coordinator.

mod remedy;
mod stored_text;

use bytes::Bytes;
use coordinator_core::{
    BackupRow, Cluster, Completeness, Finding, FindingKey, FindingScope, Loss, PrincipalId,
    PrincipalRow, SourceStatus, State,
};
use proto::v1;
use proto_types::{BundleId, Sequence};

pub use remedy::{clear_command, completed_remedy};

/// Returns all clusters, sorted by name.
pub fn clusters(state: &State) -> Vec<v1::Cluster> {
    let mut clusters: Vec<_> = state.clusters().map(|row| cluster(state, row)).collect();
    clusters.sort_by(|one, other| one.name.cmp(&other.name));
    clusters
}

/// Returns the open findings of a cluster.
pub fn findings(state: &State, cluster: &Cluster) -> Vec<v1::Finding> {
    let findings = state.findings_of(FindingScope::Cluster(cluster.id));
    findings
        .map(|(key, row)| v1::Finding {
            held_points: state.held_by(key, row).iter().map(|held| held.get()).collect(),
            ..finding(key, row, Some(cluster))
        })
        .collect()
}

/// Copies bytes into a message field.
pub fn bytes_of(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Converts a cluster to its message.
pub fn cluster(state: &State, row: &Cluster) -> v1::Cluster {
    cluster_as(row, is_revoked(state, row))
}

/// Converts a cluster to its message, with the given revocation status.
pub fn cluster_as(row: &Cluster, revoked: bool) -> v1::Cluster {
    v1::Cluster {
        cluster_id: bytes_of(row.id.as_bytes()),
        name: row.name.clone(),
        signing_key: bytes_of(row.signing_key.as_bytes()),
        labels: row.labels.clone().into_iter().collect(),
        kube_system_uid: row.kube_system_uid.clone().unwrap_or_default(),
        epoch: row.epoch.get(),
        lineage: row.lineage,
        head_sequence: row.head.sequence.get(),
        head_manifest: row.head.manifest.map(|id| bytes_of(id.as_bytes())).unwrap_or_default(),
        registered_ms: row.registered.as_millis(),
        next_sequence: row.next_sequence().get(),
        revoked,
        agent: None,
        protection: None,
    }
}

/// Returns `true` if all certificates of the cluster's agents are revoked.
pub fn is_revoked(state: &State, row: &Cluster) -> bool {
    state.principal(&PrincipalId::Agent(row.id)).is_some_and(PrincipalRow::is_revoked)
}

fn source_status(row: &SourceStatus) -> v1::SourceProof {
    let (state, reason) = match &row.state {
        Completeness::Complete => (v1::ProofState::Proved, String::new()),
        Completeness::Incomplete { reason } => {
            (v1::ProofState::Unproved, stored_text::reason(reason))
        }
        Completeness::Failed { reason } => (v1::ProofState::Failed, reason.clone()),
    };
    v1::SourceProof { source: row.source.clone(), state: state.into(), reason }
}

/// Converts a backup to its message, without the bundle list.
pub fn backup(state: &State, row: &BackupRow, cluster: &Cluster) -> v1::Point {
    backup_with_counts(row, cluster, state.bundle_counts(row))
}

/// Converts a backup, which the state may no longer have, to its message.
pub fn backup_with_counts(
    row: &BackupRow,
    cluster: &Cluster,
    counts: coordinator_core::BundleCounts,
) -> v1::Point {
    v1::Point {
        cluster_id: bytes_of(row.cluster.as_bytes()),
        cluster_name: cluster.name.clone(),
        sequence: row.sequence.get(),
        manifest_id: bytes_of(row.manifest.as_bytes()),
        base_manifest_id: row.base.map(|id| bytes_of(id.as_bytes())).unwrap_or_default(),
        key_bundle_id: bytes_of(row.key_bundle.as_bytes()),
        wraps_id: bytes_of(row.wraps.as_bytes()),
        committed_ms: row.committed.as_millis(),
        taken_ms: row.taken.as_millis(),
        log_index: row.index.get(),
        epoch: row.epoch.get(),
        lineage: row.lineage,
        proofs: row.source_statuses.iter().map(source_status).collect(),
        items: row.items,
        logical_bytes: row.logical_bytes,
        added_bytes: row.stored_bytes_added,
        unchanged: row.statement.is_some(),
        bundles: Vec::new(),
        statement_signature: row.statement.map(|s| bytes_of(&s)).unwrap_or_default(),
        absent_bundles: counts.absent.into(),
        unreadable_bundles: counts.unreadable.into(),
        bucket_bundles: counts.in_bucket.into(),
        bucket_seen_ms: 0,
        original_sequence: row.original_sequence.map_or(0, proto_types::Sequence::get),
    }
}

/// Returns the backup's bundles that the log records as stored in the bucket.
pub fn in_bucket<'a>(state: &'a State, row: &'a BackupRow) -> impl Iterator<Item = &'a BundleId> {
    row.needs.iter().filter(|id| state.bundle(id).is_some_and(|bundle| bundle.object.is_some()))
}

/// Converts a backup to its message, including its bundles and the nodes that hold them.
pub fn backup_with_bundles(state: &State, row: &BackupRow, cluster: &Cluster) -> v1::Point {
    let mut message = backup(state, row, cluster);
    message.bundles = row
        .needs
        .iter()
        .filter_map(|id| {
            let bundle = state.bundle(id)?;
            Some(v1::BundleInfo {
                bundle_id: bytes_of(id.as_bytes()),
                kind: bundle.facts.kind.as_str().to_owned(),
                bytes: bundle.facts.bytes,
                holders: bundle.holders.iter().map(|node| node.get()).collect(),
                in_bucket: bundle.object.is_some(),
                in_log: bundle.in_log,
            })
        })
        .collect();
    message
}

/// Converts sequence numbers to a message field.
pub fn numbers(sequences: &[Sequence]) -> Vec<u64> {
    sequences.iter().map(|sequence| sequence.get()).collect()
}

fn loss(id: u64, row: &Loss) -> v1::Loss {
    v1::Loss {
        id,
        last_good_point: row.last_good.get(),
        end_point: row.end.get(),
        items: row.items,
        routine: row.is_routine,
        scope: bytes_of(&row.scope),
        expires_ms: row.expires.as_millis(),
        merged: row.merged.clone(),
    }
}

/// Whether an audit filter selects an actor: by its kind, by a name, or by its kind or role and a name.
pub fn actor_matches(filter: &str, kind: &str, role: &str, names: [&str; 2]) -> bool {
    let is_kind = |word: &str| word == kind || (word, kind) == ("user", "operator");
    let is_name = |word: &str| !word.is_empty() && names.contains(&word);
    let is_both = |(first, name): (&str, &str)| (is_kind(first) || first == role) && is_name(name);
    is_kind(filter) || is_name(filter) || filter.split_once(' ').is_some_and(is_both)
}

/// Converts a finding to its message. `cluster` is the cluster that the finding refers to, if any.
pub fn finding(key: &FindingKey, row: &Finding, cluster: Option<&Cluster>) -> v1::Finding {
    let (cluster_id, node_id, cluster_name) = match key.scope {
        FindingScope::Fleet => (Bytes::new(), 0, String::new()),
        FindingScope::Node(node) => (Bytes::new(), node.get(), String::new()),
        FindingScope::Cluster(id) => {
            (bytes_of(id.as_bytes()), 0, cluster.map(|row| row.name.clone()).unwrap_or_default())
        }
    };
    let mut message = stored_text::finding(&key.kind, &row.message);
    if let Some(loss) = row.loss.as_ref().filter(|loss| !loss.merged.is_empty()) {
        message += &format!("; it also holds the backups of {} more", loss.merged.len());
    }
    let expires = row.expires().and_then(|at| i64::try_from(at.as_millis()).ok());
    if let Some(Ok(expires)) = expires.map(jiff::Timestamp::from_millisecond) {
        message += &format!("; held until {}", expires.strftime("%Y-%m-%d"));
    }
    v1::Finding {
        loss: row.loss.as_ref().map(|row| loss(key.loss, row)),
        cluster_id,
        node_id,
        kind: key.kind.clone(),
        subject: key.subject.clone(),
        severity: v1::Severity::from(row.severity).into(),
        since_ms: row.since.as_millis(),
        last_seen_ms: row.last_seen.as_millis(),
        message,
        remedy: stored_text::finding(&key.kind, &row.remedy),
        cluster_name,
        held_points: numbers(&row.held),
    }
}
