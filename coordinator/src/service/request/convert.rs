//! Conversions between state machine rows and protobuf messages. This module contains no business
//! logic.

use bytes::Bytes;
use coordinator_core::{
    BackupRow, Cluster, Completeness, FindingScope, Hold, ReadPurpose, SourceStatus, State,
};
use coordinator_messages::in_bucket;
pub(crate) use coordinator_messages::{
    backup, backup_with_bundles, backup_with_counts, bytes_of, cluster, cluster_as, finding,
    is_revoked, numbers,
};
use proto::{ApiError, v1};
use proto_types::{
    BundleId, ClusterId, Code, LeaseId, LogTime, NodeId, Sequence, SessionId, Severity,
};

use crate::bundle_manager::BucketListingResult;

pub(crate) fn invalid(what: impl Into<String>) -> ApiError {
    ApiError::new(Code::InvalidArgument, what)
}

macro_rules! parse_id {
    ($name:ident, $type:ty) => {
        pub(crate) fn $name(bytes: &[u8], field: &str) -> Result<$type, ApiError> {
            <$type>::from_slice(bytes).map_err(|_| {
                invalid(format!("{field}: expected {} bytes, got {}", <$type>::LEN, bytes.len()))
            })
        }
    };
}
parse_id!(bundle_id, BundleId);
parse_id!(cluster_id, ClusterId);
parse_id!(lease_id, LeaseId);

/// Parses a write ID into its session ID and sequence number.
pub(crate) fn write_id(id: &v1::WriteId) -> Result<(SessionId, u64), ApiError> {
    let session = SessionId::from_slice(&id.session_id)
        .map_err(|_| invalid("write_id.session_id: expected 16 bytes"))?;
    if id.sequence == 0 {
        return Err(invalid("write_id.sequence: must be at least 1"));
    }
    Ok((session, id.sequence))
}

pub(crate) fn source_status_row(message: v1::SourceProof) -> Result<SourceStatus, ApiError> {
    let state = match message.state() {
        v1::ProofState::Proved => Completeness::Complete,
        v1::ProofState::Unproved => Completeness::Incomplete { reason: message.reason },
        v1::ProofState::Failed => Completeness::Failed { reason: message.reason },
        v1::ProofState::Unspecified => return Err(invalid("proofs.state: missing")),
    };
    Ok(SourceStatus { source: message.source, state })
}

/// Adds the time at which the backup's bundles were last seen in the bucket. The log records only
/// that they were uploaded.
pub(crate) fn with_bucket_seen_time(
    state: &State,
    row: &BackupRow,
    look: &BucketListingResult,
    mut message: v1::Point,
) -> v1::Point {
    if message.bucket_bundles > 0 {
        message.bucket_seen_ms =
            look.confirmed_at(in_bucket(state, row)).map_or(0, LogTime::as_millis);
    }
    message
}

pub(crate) fn severity_row(value: v1::Severity) -> Result<Severity, ApiError> {
    match value {
        v1::Severity::Info => Ok(Severity::Info),
        v1::Severity::Warning => Ok(Severity::Warning),
        v1::Severity::Critical => Ok(Severity::Critical),
        v1::Severity::Unspecified => Err(invalid("severity: missing")),
    }
}

pub(crate) fn hold(cluster: &Cluster, sequence: Sequence, row: &Hold) -> v1::HeldPoint {
    v1::HeldPoint {
        cluster_id: bytes_of(cluster.id.as_bytes()),
        cluster: cluster.name.clone(),
        sequence: sequence.get(),
        until_ms: row.until.as_millis(),
        by: row.by.clone(),
        since_ms: row.since.as_millis(),
        finding: String::new(),
        releasable: row.is_releasable,
    }
}

/// Parses a finding's scope from a message's cluster and node IDs.
pub(crate) fn scope(cluster: &[u8], node: u64) -> Result<FindingScope, ApiError> {
    match (cluster.is_empty(), node) {
        (true, 0) => Ok(FindingScope::Fleet),
        (true, node) => Ok(FindingScope::Node(NodeId::new(node))),
        (false, 0) => Ok(FindingScope::Cluster(cluster_id(cluster, "cluster_id")?)),
        (false, _) => {
            Err(invalid("a finding can refer to a cluster or a coordinator, but not both"))
        }
    }
}

pub(crate) fn purpose(value: v1::ReadPurpose) -> Result<ReadPurpose, ApiError> {
    match value {
        v1::ReadPurpose::Restore => Ok(ReadPurpose::Restore),
        v1::ReadPurpose::Export => Ok(ReadPurpose::Export),
        v1::ReadPurpose::Read => Ok(ReadPurpose::Read),
        v1::ReadPurpose::Drill => Ok(ReadPurpose::Drill),
        v1::ReadPurpose::Snapshot => Ok(ReadPurpose::Snapshot),
        v1::ReadPurpose::Unspecified => Err(invalid("purpose: missing")),
    }
}

/// Checks a bundle chunk against the protocol's size limit. Queues are bounded by the number of
/// chunks, so each chunk must be bounded too.
pub(crate) fn check_chunk_size(data: Bytes) -> Result<Bytes, ApiError> {
    const CHUNK_BYTES_MAX: usize = 1 << 20;
    if data.len() <= CHUNK_BYTES_MAX {
        return Ok(data);
    }
    Err(ApiError::new(
        Code::TooLarge,
        format!(
            "a chunk of {} bytes exceeds the limit of {CHUNK_BYTES_MAX} per message",
            data.len()
        ),
    ))
}
