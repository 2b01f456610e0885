//! Shared encoding helpers: IDs as bytes, ID lists as concatenated bytes, enums as numbers, and
//! messages that several formats use.

use std::collections::BTreeSet;

use prost::Message;
use proto_types::{
    BundleId, BundleKind, ClusterId, DekId, DrillDepth, FleetId, LeaseId, Level, NodeId, SessionId,
    Severity, SigningPublicKey,
};

use super::DecodeError;
use super::convert::wire_value;
use crate::command::UploadEnd;
use crate::model::{
    AgentInstanceId, BundleHome, BundlePrefix, ClockJump, FindingKey, FindingScope, NodeState,
    OperatorRole, Proof, ProofState, ReadPurpose, RecoveryPublicKey, TaskKind, TaskRunState,
};

/// The data type and field name to report in a decoding error.
#[derive(Clone, Copy)]
pub(super) struct FieldLocation(pub(super) &'static str, pub(super) &'static str);

impl FieldLocation {
    pub(super) fn invalid(self) -> DecodeError {
        DecodeError::Field { what: self.0, field: self.1 }
    }
}

/// A fixed-length ID.
pub(super) trait WireId: Sized + Copy + PartialEq {
    const LEN: usize;
    fn get(bytes: &[u8]) -> Option<Self>;
    fn put(&self) -> Vec<u8>;
}

macro_rules! wire_ids {
    ($($id:ident $len:literal)*) => { $(
        impl WireId for $id {
            const LEN: usize = $len;
            fn get(bytes: &[u8]) -> Option<Self> {
                bytes.try_into().ok().map($id::from_bytes)
            }
            fn put(&self) -> Vec<u8> {
                self.as_bytes().to_vec()
            }
        }
        wire_value!($id as Vec<u8>, |id| id.put(), |at, wire| id(at, &wire));
    )* };
}

wire_ids! {
    BundlePrefix 8
    FleetId 16 ClusterId 16 LeaseId 16 SessionId 16 DekId 16 AgentInstanceId 16
    BundleId 32 SigningPublicKey 32
}

pub(super) fn id<I: WireId>(at: FieldLocation, bytes: &[u8]) -> Result<I, DecodeError> {
    I::get(bytes).ok_or_else(|| at.invalid())
}

/// Decodes an optional ID. Empty bytes mean `None`.
pub(super) fn id_or_none<I: WireId>(
    at: FieldLocation,
    bytes: &[u8],
) -> Result<Option<I>, DecodeError> {
    if bytes.is_empty() { Ok(None) } else { id(at, bytes).map(Some) }
}

pub(super) fn put_or_none<I: WireId>(id: Option<&I>) -> Vec<u8> {
    id.map(WireId::put).unwrap_or_default()
}

/// Concatenates IDs, which saves the two bytes of tag and length that a repeated field needs per
/// ID.
pub(super) fn put_ids<'a, I: WireId + 'a>(ids: impl IntoIterator<Item = &'a I>) -> Vec<u8> {
    ids.into_iter().flat_map(WireId::put).collect()
}

pub(super) fn ids<I: WireId>(at: FieldLocation, bytes: &[u8]) -> Result<Vec<I>, DecodeError> {
    bytes.chunks(I::LEN).map(|chunk| id(at, chunk)).collect()
}

/// Decodes an optional array. Empty bytes mean `None`.
pub(super) fn array_or_none<const N: usize>(
    at: FieldLocation,
    bytes: &[u8],
) -> Result<Option<[u8; N]>, DecodeError> {
    if bytes.is_empty() { Ok(None) } else { array(at, bytes).map(Some) }
}

pub(super) fn array<const N: usize>(
    at: FieldLocation,
    bytes: &[u8],
) -> Result<[u8; N], DecodeError> {
    bytes.try_into().map_err(|_| at.invalid())
}

pub(super) fn put_nodes<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<u64> {
    nodes.into_iter().map(|node| node.get()).collect()
}

/// Decodes node IDs, which must be strictly ascending so that the encoding is canonical.
pub(super) fn nodes(at: FieldLocation, wire: &[u64]) -> Result<BTreeSet<NodeId>, DecodeError> {
    if !wire.is_sorted_by(|a, b| a < b) {
        return Err(at.invalid());
    }
    Ok(wire.iter().copied().map(NodeId::new).collect())
}

pub(super) fn level(at: FieldLocation, number: u64) -> Result<Level, DecodeError> {
    u16::try_from(number).ok().filter(|n| *n > 0).map(Level::new).ok_or_else(|| at.invalid())
}

pub(super) fn present<T>(at: FieldLocation, value: Option<T>) -> Result<T, DecodeError> {
    value.ok_or_else(|| at.invalid())
}

/// An enum that is encoded as a number. Numbers are never zero and never reused.
pub(super) trait WireWord: Sized {
    fn number(&self) -> u32;
    fn of(number: u32) -> Option<Self>;
}

macro_rules! wire_words {
    ($($name:ident { $($variant:ident = $number:literal)* })*) => { $(
        impl WireWord for $name {
            fn number(&self) -> u32 {
                match self { $($name::$variant => $number,)* }
            }
            fn of(number: u32) -> Option<Self> {
                match number { $($number => Some($name::$variant),)* _ => None }
            }
        }
        wire_value!($name as u32, |word| word.number(), |at, wire| decode_enum(at, wire));
    )* };
}

wire_words! {
    UploadEnd { Abandoned = 1 Failed = 2 }
    ReadPurpose { Restore = 1 Export = 2 Drill = 3 Snapshot = 4 Read = 5 }
    TaskKind { Backup = 1 Drill = 2 }
    TaskRunState { Pending = 1 Running = 2 Succeeded = 3 Failed = 4 Expired = 5 Canceled = 6 Unsupported = 7 }
    DrillDepth { Decrypt = 1 Validate = 2 Restore = 3 }
    Severity { Info = 1 Warning = 2 Critical = 3 }
    NodeState { Admitted = 1 Removed = 2 }
    BundleHome { Disks = 1 Bucket = 2 }
    OperatorRole { Viewer = 1 Operator = 2 Admin = 3 }
}

pub(super) fn decode_enum<W: WireWord>(at: FieldLocation, number: u32) -> Result<W, DecodeError> {
    W::of(number).ok_or_else(|| at.invalid())
}

pub(super) fn kind(at: FieldLocation, number: u32) -> Result<BundleKind, DecodeError> {
    u8::try_from(number).ok().and_then(BundleKind::from_byte).ok_or_else(|| at.invalid())
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireRecoveryKey {
    #[prost(bytes = "vec", tag = "1")]
    hpke: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    signing: Vec<u8>,
}

wire_value!(
    message RecoveryPublicKey as WireRecoveryKey,
    |value| WireRecoveryKey::put(value),
    |at, wire| WireRecoveryKey::get(at, Some(wire))
);

impl WireRecoveryKey {
    pub(super) fn put(key: &RecoveryPublicKey) -> Self {
        Self { hpke: key.hpke.to_vec(), signing: key.signing.to_vec() }
    }
    pub(super) fn get(
        at: FieldLocation,
        wire: Option<Self>,
    ) -> Result<RecoveryPublicKey, DecodeError> {
        let wire = present(at, wire)?;
        Ok(RecoveryPublicKey { hpke: array(at, &wire.hpke)?, signing: array(at, &wire.signing)? })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireClockJump {
    #[prost(sint64, tag = "1")]
    by_ms: i64,
    #[prost(bool, tag = "2")]
    elapsed_known: bool,
    /// Node IDs in ascending order.
    #[prost(uint64, repeated, tag = "3")]
    nodes: Vec<u64>,
}

wire_value!(
    message ClockJump as WireClockJump,
    |value| WireClockJump::put(value),
    |at, wire| WireClockJump::get(at, Some(wire))
);

impl WireClockJump {
    pub(super) fn put(jump: &ClockJump) -> Self {
        Self { by_ms: jump.by_ms, elapsed_known: jump.elapsed_known, nodes: put_nodes(&jump.nodes) }
    }
    pub(super) fn get(at: FieldLocation, wire: Option<Self>) -> Result<ClockJump, DecodeError> {
        let wire = present(at, wire)?;
        Ok(ClockJump {
            by_ms: wire.by_ms,
            elapsed_known: wire.elapsed_known,
            nodes: nodes(at, &wire.nodes)?,
        })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireAuthority {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) root_certificate: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) sealed_root_key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireProof {
    #[prost(string, tag = "1")]
    source: String,
    /// 1 complete, 2 incomplete, 3 failed.
    #[prost(uint32, tag = "2")]
    state: u32,
    #[prost(string, tag = "3")]
    reason: String,
}

impl WireProof {
    pub(super) fn put(proof: &Proof) -> Self {
        let (state, reason) = match &proof.state {
            ProofState::Proved => (1, String::new()),
            ProofState::Unproved { reason } => (2, reason.clone()),
            ProofState::Failed { reason } => (3, reason.clone()),
        };
        Self { source: proof.source.clone(), state, reason }
    }
    pub(super) fn get(at: FieldLocation, wire: Self) -> Result<Proof, DecodeError> {
        let state = match wire.state {
            1 if wire.reason.is_empty() => ProofState::Proved,
            2 => ProofState::Unproved { reason: wire.reason },
            3 => ProofState::Failed { reason: wire.reason },
            _ => return Err(at.invalid()),
        };
        Ok(Proof { source: wire.source, state })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireFindingKey {
    /// 1 fleet, 2 node, 3 cluster.
    #[prost(uint32, tag = "1")]
    scope: u32,
    #[prost(uint64, tag = "2")]
    node: u64,
    #[prost(bytes = "vec", tag = "3")]
    cluster: Vec<u8>,
    #[prost(string, tag = "4")]
    kind: String,
    #[prost(string, tag = "5")]
    subject: String,
}

wire_value!(
    message FindingKey as WireFindingKey,
    |value| WireFindingKey::put(value),
    |at, wire| WireFindingKey::get(at, Some(wire))
);

impl WireFindingKey {
    pub(super) fn put(key: &FindingKey) -> Self {
        let (scope, node, cluster) = match &key.scope {
            FindingScope::Fleet => (1, 0, Vec::new()),
            FindingScope::Node(node) => (2, node.get(), Vec::new()),
            FindingScope::Cluster(cluster) => (3, 0, cluster.put()),
        };
        Self { scope, node, cluster, kind: key.kind.clone(), subject: key.subject.clone() }
    }
    pub(super) fn get(at: FieldLocation, wire: Option<Self>) -> Result<FindingKey, DecodeError> {
        let wire = present(at, wire)?;
        let scope = match (wire.scope, wire.node, wire.cluster.is_empty()) {
            (1, 0, true) => FindingScope::Fleet,
            (2, node, true) => FindingScope::Node(NodeId::new(node)),
            (3, 0, false) => FindingScope::Cluster(id(at, &wire.cluster)?),
            _ => return Err(at.invalid()),
        };
        Ok(FindingKey { scope, kind: wire.kind, subject: wire.subject })
    }
}
