//! Key management commands and metadata. The state holds no usable secret keys.
//!
//! Tracks recovery key rotations, the lineages that clusters start after losing their keys,
//! requested cluster and data key rotations, and share attestations.

mod lineage;
mod rotation;

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::{OrdMap, Vector};
use proto_types::{BundleId, ClusterId, Epoch, KeyFingerprint, LeaseId, LogTime, SigningPublicKey};

use crate::apply::ApplyContext;
use crate::ca_rotation::SucceedAuthority;
use crate::command::AddedBundle;
use crate::enrollment::PrincipalId;
use crate::erasure::AcknowledgeErasure;
use crate::outcome::Outcome;
use crate::refusal::{Field, KeysProblem, Refusal};
use crate::rows::RecoveryPublicKey;
use crate::state::State;
use crate::{ca_rotation, clusters, erasure, fleet};

pub(crate) use lineage::{proofs, set_unapproved_key, unapproved_proofs};
pub(crate) use rotation::recovery_key_generation;

/// Time after which a share that has not been attested counts as lost: 180 days.
pub const ATTESTATION_VALIDITY_MS: u64 = 180 * 24 * 60 * 60 * 1000;

/// Maximum number of former recovery keys, which is ample for yearly rotation.
const FORMER_KEYS_MAX: usize = 256;
/// Maximum number of stored share attestations, enough for several share sets.
const ATTESTATIONS_MAX: usize = 1024;
/// Maximum number of shares in a set.
const SHARES_MAX: u8 = 64;

/// A key management command. All variants share one command tag in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeysCommand {
    /// Starts a recovery key rotation. Agents and coordinators then re-encrypt everything that the
    /// previous key protects. Until they finish, each key decrypts the data that was encrypted with
    /// it.
    RotateRecovery(RotateRecovery),
    /// Replaces a key bundle's wrapped keys with ones that are encrypted with the current recovery
    /// key.
    ReplaceWraps(Box<ReplaceWraps>),
    /// Completes the rotation once nothing is encrypted with a former key. Proposed by the leader.
    FinishRotation,
    /// Starts a new key lineage after a cluster's agent has lost its keys.
    BeginLineage(BeginLineage),
    /// Approves a cluster's new signing key.
    ApproveLineage(ApproveLineage),
    /// Requests a rotation of a cluster's cluster key or data key.
    OrderKeys(OrderKeys),
    /// Records that an agent has performed the requested rotations.
    RecordKeys(RecordKeys),
    /// Records that a share holder still has a share.
    AttestShare(AttestShare),
    /// Records that a coordinator has erased a deleted cluster's keys.
    AcknowledgeErasure(AcknowledgeErasure),
    /// Starts a CA rotation. Both CAs are trusted until the previous one is ended.
    SucceedAuthority(Box<SucceedAuthority>),
    /// Records that a principal presented a certificate from the newest CA.
    ShowAuthority(PrincipalId),
    /// Stops trusting the previous CA.
    EndAuthority {
        /// Whether to proceed even if some agents or users have no certificate from the new CA.
        force: bool,
    },
}

impl KeysCommand {
    /// The command's name, for logs and metric labels.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::RotateRecovery(_) => "rotate_recovery",
            Self::ReplaceWraps(_) => "replace_wraps",
            Self::FinishRotation => "finish_rotation",
            Self::BeginLineage(_) => "begin_lineage",
            Self::ApproveLineage(_) => "approve_lineage",
            Self::OrderKeys(_) => "order_keys",
            Self::RecordKeys(_) => "record_keys",
            Self::AttestShare(_) => "attest_share",
            Self::AcknowledgeErasure(_) => "acknowledge_erasure",
            Self::SucceedAuthority(_) => "succeed_authority",
            Self::ShowAuthority(_) => "show_authority",
            Self::EndAuthority { .. } => "end_authority",
        }
    }

    /// Returns whether the command requires feature level 3.
    pub const fn requires_level_3(&self) -> bool {
        matches!(
            self,
            Self::AcknowledgeErasure(_)
                | Self::SucceedAuthority(_)
                | Self::ShowAuthority(_)
                | Self::EndAuthority { .. }
        )
    }
}

/// See [`KeysCommand::RotateRecovery`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotateRecovery {
    /// The new recovery key.
    pub successor: RecoveryPublicKey,
    /// The current recovery key's signature over the [`proto_types::RecoverySuccession`].
    pub signature: [u8; 64],
    /// The root CA's private key, encrypted with the new recovery key. Empty if the fleet has no
    /// CA.
    pub sealed_root_key: Vec<u8>,
}

/// See [`KeysCommand::ReplaceWraps`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplaceWraps {
    pub cluster: ClusterId,
    /// The key bundle that the wrapped keys decrypt.
    pub key_bundle: BundleId,
    /// The lease under which the new file was uploaded.
    pub lease: LeaseId,
    /// The new wrapped keys file, described as in a commit.
    pub wraps: AddedBundle,
}

/// See [`KeysCommand::BeginLineage`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginLineage {
    /// The agent's cluster.
    pub cluster: ClusterId,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// The new lineage, which must be the cluster's current lineage plus one.
    pub lineage: u32,
    /// The signing key for the new lineage.
    pub signing_key: SigningPublicKey,
    /// That key's signature over the [`proto_types::LineageStatement`].
    pub signature: [u8; 64],
}

/// See [`KeysCommand::ApproveLineage`]. Idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApproveLineage {
    pub cluster: ClusterId,
    /// The signing key whose fingerprint the user compared.
    pub signing_key: SigningPublicKey,
}

/// See [`KeysCommand::OrderKeys`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OrderKeys {
    pub cluster: ClusterId,
    /// Whether to rotate the cluster key.
    pub kek: bool,
    /// Whether to rotate the data key, which encrypts new data.
    pub dek: bool,
}

/// See [`KeysCommand::RecordKeys`]. The recorded numbers never decrease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordKeys {
    /// The agent's cluster.
    pub cluster: ClusterId,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// Number of the last completed cluster key rotation request.
    pub kek: u64,
    /// Number of the last completed data key rotation request.
    pub dek: u64,
}

/// See [`KeysCommand::AttestShare`]. The share itself is never sent to the coordinators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttestShare {
    /// The share set's ID.
    pub set: [u8; 5],
    /// Fingerprint of the recovery key that the set reconstructs.
    pub key: KeyFingerprint,
    /// The share's number, starting at 1.
    pub index: u8,
    /// Number of shares needed to reconstruct the key.
    pub threshold: u8,
    /// Number of shares in the set.
    pub total: u8,
}

/// A recovery key that was replaced by a rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerRecoveryKeyRow {
    /// The public parts of the key.
    pub key: RecoveryPublicKey,
    /// This key's signature over its successor, which is the next former key or the current key.
    pub signature: [u8; 64],
    /// Log time at which the rotation started.
    pub since: LogTime,
    /// Whether the rotation is complete, so that nothing is encrypted with this key.
    pub finished: bool,
}

/// The latest attestation of a share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareAttestation {
    /// Log time of the attestation.
    pub at: LogTime,
    /// Number of shares needed to reconstruct the key.
    pub threshold: u8,
    /// Number of shares in the set.
    pub total: u8,
}

/// Counters of the requested and completed key rotations of a cluster. Each starts at 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyOrders {
    /// Number of requested cluster key rotations.
    pub kek: u64,
    /// Number of completed cluster key rotations.
    pub kek_done: u64,
    /// Number of requested data key rotations.
    pub dek: u64,
    /// Number of completed data key rotations.
    pub dek_done: u64,
}

/// The signing key history of a cluster that has started a new lineage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lineage {
    /// Former signing keys, oldest first.
    pub former: Vec<SigningPublicKey>,
    /// Time since which the current signing key has been waiting for approval.
    pub unapproved: Option<LogTime>,
}

/// All key management state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct KeyManagementState {
    /// Former recovery keys, oldest first.
    pub(crate) former: Vector<Arc<FormerRecoveryKeyRow>>,
    /// Share attestations for the current recovery key, by set and index.
    pub(crate) attests: OrdMap<([u8; 5], u8), ShareAttestation>,
    pub(crate) orders: OrdMap<ClusterId, KeyOrders>,
    pub(crate) lineages: OrdMap<ClusterId, Arc<Lineage>>,
}

pub(crate) fn refused(problem: KeysProblem) -> Refusal {
    Refusal::KeysRefused { problem }
}

pub(crate) fn run(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &KeysCommand,
) -> Result<Outcome, Refusal> {
    fleet::require(state)?;
    match command {
        KeysCommand::RotateRecovery(command) => rotation::begin(state, context, command),
        KeysCommand::ReplaceWraps(command) => rotation::replace(state, context, command),
        KeysCommand::FinishRotation => rotation::finish(state),
        KeysCommand::BeginLineage(command) => lineage::begin(state, context, command),
        KeysCommand::ApproveLineage(command) => lineage::approve(state, context, *command),
        KeysCommand::OrderKeys(command) => order(state, *command),
        KeysCommand::RecordKeys(command) => record(state, *command),
        KeysCommand::AttestShare(command) => attest(state, context, *command),
        KeysCommand::AcknowledgeErasure(command) => erasure::acknowledge(state, context, *command),
        KeysCommand::SucceedAuthority(command) => {
            ca_rotation::begin_rotation(state, context, command)
        }
        KeysCommand::ShowAuthority(party) => ca_rotation::record_migrated(state, party),
        KeysCommand::EndAuthority { force } => ca_rotation::end(state, context, *force),
    }
}

fn order(state: &mut State, command: OrderKeys) -> Result<Outcome, Refusal> {
    clusters::require(state, &command.cluster)?;
    if !command.kek && !command.dek {
        return Err(Refusal::InvalidField { field: Field::KeyOrder });
    }
    let mut orders = state.key_orders(&command.cluster);
    // An outstanding request already covers this one.
    if command.kek && orders.kek == orders.kek_done {
        orders.kek += 1;
    }
    if command.dek && orders.dek == orders.dek_done {
        orders.dek += 1;
    }
    state.keys.orders.insert(command.cluster, orders);
    Ok(Outcome::KeysOrdered { kek: orders.kek, dek: orders.dek })
}

fn record(state: &mut State, command: RecordKeys) -> Result<Outcome, Refusal> {
    clusters::require_epoch(state, &command.cluster, command.epoch)?;
    let mut orders = state.key_orders(&command.cluster);
    if command.kek > orders.kek || command.dek > orders.dek {
        return Err(Refusal::InvalidField { field: Field::KeyOrder });
    }
    let before = orders;
    orders.kek_done = orders.kek_done.max(command.kek);
    orders.dek_done = orders.dek_done.max(command.dek);
    if orders != before {
        state.keys.orders.insert(command.cluster, orders);
    }
    Ok(Outcome::KeysNoted { new: orders != before })
}

fn attest(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: AttestShare,
) -> Result<Outcome, Refusal> {
    let AttestShare { set, key, index, threshold, total } = command;
    if !(2..=total).contains(&threshold) || total > SHARES_MAX || !(1..=total).contains(&index) {
        return Err(Refusal::InvalidField { field: Field::Share });
    }
    if fleet::require(state)?.recovery.fingerprint() != key {
        return Err(refused(KeysProblem::OtherRecoveryKey));
    }
    let mut of_set = state.keys.attests.iter().filter(|((of, _), _)| *of == set);
    if of_set.any(|(_, known)| (known.threshold, known.total) != (threshold, total)) {
        return Err(Refusal::InvalidField { field: Field::Share });
    }
    let row = ShareAttestation { at: context.now, threshold, total };
    if state.keys.attests.len() >= ATTESTATIONS_MAX
        && !state.keys.attests.contains_key(&(set, index))
    {
        return Err(refused(KeysProblem::TooMany));
    }
    let new = state.keys.attests.insert((set, index), row).is_none();
    Ok(Outcome::KeysNoted { new })
}

/// A summary of recent share attestations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttestationSummary {
    /// Number of shares attested in the last 180 days, in the set that is closest to its threshold.
    pub holders: usize,
    /// Number of shares needed to reconstruct the key, or 0 if no share was ever attested.
    pub threshold: u8,
    /// Whether too few shares are attested and the key is at least 180 days old.
    pub is_overdue: bool,
}

impl State {
    /// Returns a cluster's key rotation counters.
    pub fn key_orders(&self, cluster: &ClusterId) -> KeyOrders {
        self.keys.orders.get(cluster).copied().unwrap_or_default()
    }

    /// Returns the former recovery keys, oldest first.
    pub fn former_recovery_keys(&self) -> impl Iterator<Item = &FormerRecoveryKeyRow> {
        self.keys.former.iter().map(AsRef::as_ref)
    }

    /// Returns the share attestations for the current recovery key, by set and index.
    pub fn attestations(&self) -> impl Iterator<Item = (&([u8; 5], u8), &ShareAttestation)> {
        self.keys.attests.iter()
    }

    /// Returns a cluster's signing key history, if it has started a new lineage.
    pub fn lineage_of(&self, cluster: &ClusterId) -> Option<&Lineage> {
        self.keys.lineages.get(cluster).map(AsRef::as_ref)
    }

    /// Summarizes the share attestations as of `now`.
    pub fn attestation_summary(&self, now: LogTime) -> AttestationSummary {
        let made = self.keys.former.last().map(|former| former.since);
        let made = made.or_else(|| self.fleet().map(|fleet| fleet.created)).unwrap_or_default();
        let mut best = AttestationSummary { holders: 0, threshold: 0, is_overdue: false };
        let mut sets: BTreeMap<[u8; 5], (usize, u8)> = BTreeMap::new();
        for ((set, _), row) in &self.keys.attests {
            let of = sets.entry(*set).or_insert((0, row.threshold));
            of.0 += usize::from(now.millis_since(row.at) < ATTESTATION_VALIDITY_MS);
        }
        // Choose the set that is closest to reconstructing the key.
        let key = |(holders, threshold): (usize, u8)| {
            (holders + usize::from(SHARES_MAX)).saturating_sub(usize::from(threshold))
        };
        if let Some((holders, threshold)) = sets.into_values().max_by_key(|of| key(*of)) {
            (best.holders, best.threshold) = (holders, threshold);
        }
        let enough = best.threshold > 0 && best.holders >= usize::from(best.threshold);
        best.is_overdue = !enough && now.millis_since(made) >= ATTESTATION_VALIDITY_MS;
        best
    }
}
