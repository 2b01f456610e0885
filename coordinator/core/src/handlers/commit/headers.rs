//! Verifies the signed headers of the bundles that a commit adds.
//!
//! Each header must be signed by the cluster's registered key and be bound to this exact backup
//! (K3). The bundle metadata in the state comes from these headers.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto_types::{BundleFormat, BundleId, BundleKind, HeaderError, SignedHeader};

use super::inline_bundles;
use crate::command::{AddedBundle, ChangedContent, CommitBackup};
use crate::limits::{ADDED_MAX, HOLDERS_MAX};
use crate::model::{
    BackupRow, BundleFacts, BundleRow, Cluster, Field, Fleet, HeaderField, HeaderProblem, Limit,
    Refusal, Role, check_limit,
};
use crate::state::State;
use crate::state::access::keys::recovery_key_generation;

/// Verifies each added bundle and builds its row.
pub(super) fn check(
    state: &State,
    fleet: &Fleet,
    cluster: &Cluster,
    parent: Option<&BackupRow>,
    command: &CommitBackup,
    content: &ChangedContent,
) -> Result<BTreeMap<BundleId, BundleRow>, Refusal> {
    check_limit(Limit::Added, content.added.len(), ADDED_MAX)?;
    let mut rows = BTreeMap::new();
    for bundle in &content.added {
        check_limit(Limit::Holders, bundle.holders.len(), HOLDERS_MAX)?;
        inline_bundles::check(bundle)?;
        let row = BundleRow {
            facts: Arc::new(verified_facts(
                state, fleet, cluster, parent, command, content, bundle,
            )?),
            holders: bundle.holders.iter().copied().collect(),
            backups: 0,
            object: None,
            in_log: !bundle.carried.is_empty(),
            read_fails: false,
        };
        if row.holders.len() != bundle.holders.len() {
            return Err(Refusal::InvalidField { field: Field::Holders });
        }
        if rows.insert(bundle.id, row).is_some() {
            return Err(Refusal::BundleRepeated { bundle: bundle.id });
        }
    }
    Ok(rows)
}

fn verified_facts(
    state: &State,
    fleet: &Fleet,
    cluster: &Cluster,
    parent: Option<&BackupRow>,
    command: &CommitBackup,
    content: &ChangedContent,
    bundle: &AddedBundle,
) -> Result<BundleFacts, Refusal> {
    let signed = parse_header(state, bundle)
        .and_then(|signed| signed.verify(&cluster.signing_key).map(|()| signed))
        .map_err(|error| Refusal::HeaderRefused { bundle: bundle.id, problem: problem(&error) })?;
    let header = signed.header();
    let require = |same: bool, field: HeaderField| {
        if same { Ok(()) } else { Err(Refusal::HeaderMismatch { bundle: bundle.id, field }) }
    };
    require(header.fleet == fleet.id, HeaderField::Fleet)?;
    require(header.cluster == cluster.id, HeaderField::Cluster)?;
    require(header.lineage == cluster.lineage, HeaderField::Lineage)?;
    require(header.sequence == command.sequence, HeaderField::Sequence)?;
    require(header.epoch == command.epoch, HeaderField::Epoch)?;
    // Avoid `file_bytes`, which can overflow on a header from a malicious agent.
    let file_bytes = header.body_bytes.checked_add(signed.trailer_bytes());
    require(file_bytes == Some(bundle.bytes), HeaderField::Bytes)?;
    let predecessor = match header.kind {
        BundleKind::Config => None,
        BundleKind::Manifest => Some(cluster.head.manifest.unwrap_or(BundleId::ZERO)),
        BundleKind::Key => Some(parent.map_or(BundleId::ZERO, |parent| parent.key_bundle)),
        BundleKind::Wraps => Some(content.key_bundle),
    };
    if let Some(expected) = predecessor {
        require(header.predecessor == expected, HeaderField::Predecessor)?;
    }
    let mut recovery = None;
    if matches!(header.kind, BundleKind::Key | BundleKind::Wraps) {
        recovery = recovery_key_generation(state, fleet, header.recovery_key);
        require(recovery.is_some(), HeaderField::RecoveryKey)?;
    }
    Ok(BundleFacts {
        cluster: cluster.id,
        kind: header.kind,
        bytes: bundle.bytes,
        dek_ids: header.dek_ids.clone(),
        predecessor: some_id(header.predecessor),
        base: some_id(header.base),
        recovery: recovery.filter(|_| header.kind == BundleKind::Wraps).unwrap_or(0),
    })
}

/// Parses a header, rejecting formats above the active feature level.
///
/// All replicas must reach the same result: an older release would reject a newer format, and
/// rejections are part of the audit log.
fn parse_header(state: &State, bundle: &AddedBundle) -> Result<SignedHeader, HeaderError> {
    let signed = SignedHeader::from_parts(&bundle.header, &bundle.signature)?;
    let format = signed.header().format;
    if format > BundleFormat::of_level(state.level) {
        return Err(HeaderError::UnsupportedVersion { found: format.number() });
    }
    Ok(signed)
}

/// Verifies replacement wrapped keys for an existing key bundle, and returns their metadata.
///
/// They must be encrypted with the fleet's current recovery key and signed by the cluster. A former
/// signing key is accepted, because the key bundle may predate the loss of that key.
pub(crate) fn wraps_facts(
    state: &State,
    fleet: &Fleet,
    cluster: &Cluster,
    key_bundle: BundleId,
    bundle: &AddedBundle,
) -> Result<BundleFacts, Refusal> {
    check_limit(Limit::Holders, bundle.holders.len(), HOLDERS_MAX)?;
    let refused =
        |error: HeaderError| Refusal::HeaderRefused { bundle: bundle.id, problem: problem(&error) };
    let signed = parse_header(state, bundle).map_err(refused)?;
    let former = state.lineage_of(&cluster.id).map_or(&[][..], |row| &row.former);
    if !former.iter().any(|key| signed.verify(key).is_ok()) {
        signed.verify(&cluster.signing_key).map_err(refused)?;
    }
    let header = signed.header();
    let require = |same: bool, field: HeaderField| {
        if same { Ok(()) } else { Err(Refusal::HeaderMismatch { bundle: bundle.id, field }) }
    };
    if header.kind != BundleKind::Wraps {
        return Err(Refusal::RoleWrong { role: Role::Wraps, bundle: bundle.id });
    }
    require(header.fleet == fleet.id, HeaderField::Fleet)?;
    require(header.cluster == cluster.id, HeaderField::Cluster)?;
    require(header.lineage <= cluster.lineage, HeaderField::Lineage)?;
    let file_bytes = header.body_bytes.checked_add(signed.trailer_bytes());
    require(file_bytes == Some(bundle.bytes), HeaderField::Bytes)?;
    require(header.predecessor == key_bundle, HeaderField::Predecessor)?;
    require(header.recovery_key == fleet.recovery.fingerprint(), HeaderField::RecoveryKey)?;
    Ok(BundleFacts {
        cluster: cluster.id,
        kind: header.kind,
        bytes: bundle.bytes,
        dek_ids: header.dek_ids.clone(),
        predecessor: some_id(header.predecessor),
        base: None,
        recovery: recovery_key_generation(state, fleet, header.recovery_key).unwrap_or(0),
    })
}

fn some_id(id: BundleId) -> Option<BundleId> {
    (id != BundleId::ZERO).then_some(id)
}

fn problem(error: &HeaderError) -> HeaderProblem {
    match error {
        HeaderError::UnsupportedVersion { .. } | HeaderError::UnsupportedSuite { .. } => {
            HeaderProblem::Unsupported
        }
        HeaderError::BadSignature => HeaderProblem::BadSignature,
        HeaderError::WrongSigner { .. } => HeaderProblem::WrongSigner,
        HeaderError::Truncated { .. }
        | HeaderError::NotABundle { .. }
        | HeaderError::Field { .. }
        | HeaderError::BodyMismatch => HeaderProblem::Malformed,
    }
}
