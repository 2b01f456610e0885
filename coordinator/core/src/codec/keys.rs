//! Encodes key management commands and rows, in log entries and in the state.

use prost::{Message, Oneof};
use proto_types::{ClusterId, Epoch, KeyFingerprint, LogTime, SigningPublicKey};

use super::request::{WireAddedBundle, get_added, put_added};
use super::wire::{FieldLocation, WireId, WireRecoveryKey, array, id, ids, present, put_ids};
use super::{DecodeError, ca_rotation, erasure};
use crate::keys::{
    ApproveLineage, AttestShare, BeginLineage, FormerRecoveryKeyRow, KeyOrders, KeysCommand,
    Lineage, OrderKeys, RecordKeys, ReplaceWraps, RotateRecovery, ShareAttestation,
};

const ENTRY: &str = "log entry";

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireKeys {
    #[prost(oneof = "WireKeysCommand", tags = "1, 2, 3, 4, 5, 6, 7, 8, 110, 111, 112, 113")]
    command: Option<WireKeysCommand>,
}

#[derive(Clone, PartialEq, Oneof)]
enum WireKeysCommand {
    #[prost(message, tag = "1")]
    RotateRecovery(WireRotateRecovery),
    #[prost(message, tag = "2")]
    ReplaceWraps(WireReplaceWraps),
    #[prost(message, tag = "3")]
    FinishRotation(WireFinishRotation),
    #[prost(message, tag = "4")]
    BeginLineage(WireBeginLineage),
    #[prost(message, tag = "5")]
    ApproveLineage(WireApproveLineage),
    #[prost(message, tag = "6")]
    OrderKeys(WireOrderKeys),
    #[prost(message, tag = "7")]
    RecordKeys(WireRecordKeys),
    #[prost(message, tag = "8")]
    AttestShare(WireAttestShare),
    #[prost(message, tag = "110")]
    AcknowledgeErasure(erasure::WireAcknowledgeErasure),
    #[prost(message, tag = "111")]
    SucceedAuthority(ca_rotation::WireRotateAuthority),
    #[prost(message, tag = "112")]
    ShowAuthority(ca_rotation::WireMigratedPrincipal),
    #[prost(message, tag = "113")]
    EndAuthority(ca_rotation::WireEndAuthority),
}

#[derive(Clone, PartialEq, Message)]
struct WireRotateRecovery {
    #[prost(message, optional, tag = "1")]
    successor: Option<WireRecoveryKey>,
    #[prost(bytes = "vec", tag = "2")]
    signature: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    sealed_root_key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct WireReplaceWraps {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    key_bundle: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    lease: Vec<u8>,
    #[prost(message, optional, tag = "4")]
    wraps: Option<WireAddedBundle>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct WireFinishRotation {}

#[derive(Clone, PartialEq, Message)]
struct WireBeginLineage {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(uint64, tag = "2")]
    epoch: u64,
    #[prost(uint32, tag = "3")]
    lineage: u32,
    #[prost(bytes = "vec", tag = "4")]
    signing_key: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    signature: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct WireApproveLineage {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    signing_key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct WireOrderKeys {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(bool, tag = "2")]
    kek: bool,
    #[prost(bool, tag = "3")]
    dek: bool,
}

#[derive(Clone, PartialEq, Message)]
struct WireRecordKeys {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(uint64, tag = "2")]
    epoch: u64,
    #[prost(uint64, tag = "3")]
    kek: u64,
    #[prost(uint64, tag = "4")]
    dek: u64,
}

#[derive(Clone, PartialEq, Message)]
struct WireAttestShare {
    #[prost(bytes = "vec", tag = "1")]
    set: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
    #[prost(uint32, tag = "3")]
    index: u32,
    #[prost(uint32, tag = "4")]
    threshold: u32,
    #[prost(uint32, tag = "5")]
    total: u32,
}

pub(super) fn put(command: &KeysCommand) -> WireKeys {
    let command = match command {
        KeysCommand::RotateRecovery(c) => WireKeysCommand::RotateRecovery(WireRotateRecovery {
            successor: Some(WireRecoveryKey::put(&c.successor)),
            signature: c.signature.to_vec(),
            sealed_root_key: c.sealed_root_key.clone(),
        }),
        KeysCommand::ReplaceWraps(c) => WireKeysCommand::ReplaceWraps(WireReplaceWraps {
            cluster: c.cluster.put(),
            key_bundle: c.key_bundle.put(),
            lease: c.lease.put(),
            wraps: Some(put_added(&c.wraps)),
        }),
        KeysCommand::FinishRotation => WireKeysCommand::FinishRotation(WireFinishRotation {}),
        KeysCommand::BeginLineage(c) => WireKeysCommand::BeginLineage(WireBeginLineage {
            cluster: c.cluster.put(),
            epoch: c.epoch.get(),
            lineage: c.lineage,
            signing_key: c.signing_key.put(),
            signature: c.signature.to_vec(),
        }),
        KeysCommand::ApproveLineage(c) => WireKeysCommand::ApproveLineage(WireApproveLineage {
            cluster: c.cluster.put(),
            signing_key: c.signing_key.put(),
        }),
        KeysCommand::OrderKeys(c) => WireKeysCommand::OrderKeys(WireOrderKeys {
            cluster: c.cluster.put(),
            kek: c.kek,
            dek: c.dek,
        }),
        KeysCommand::RecordKeys(c) => WireKeysCommand::RecordKeys(WireRecordKeys {
            cluster: c.cluster.put(),
            epoch: c.epoch.get(),
            kek: c.kek,
            dek: c.dek,
        }),
        KeysCommand::AttestShare(c) => WireKeysCommand::AttestShare(WireAttestShare {
            set: c.set.to_vec(),
            key: c.key.as_bytes().to_vec(),
            index: u32::from(c.index),
            threshold: u32::from(c.threshold),
            total: u32::from(c.total),
        }),
        KeysCommand::AcknowledgeErasure(c) => {
            WireKeysCommand::AcknowledgeErasure(erasure::put_acknowledge(*c))
        }
        KeysCommand::SucceedAuthority(c) => {
            WireKeysCommand::SucceedAuthority(ca_rotation::put_rotation(c))
        }
        KeysCommand::ShowAuthority(party) => {
            WireKeysCommand::ShowAuthority(ca_rotation::put_migrated(party))
        }
        KeysCommand::EndAuthority { force } => {
            WireKeysCommand::EndAuthority(ca_rotation::WireEndAuthority { force: *force })
        }
    };
    WireKeys { command: Some(command) }
}

fn byte(at: FieldLocation, number: u32) -> Result<u8, DecodeError> {
    u8::try_from(number).map_err(|_| at.invalid())
}

pub(super) fn get(wire: WireKeys) -> Result<KeysCommand, DecodeError> {
    let at = |field| FieldLocation(ENTRY, field);
    Ok(match wire.command.ok_or(DecodeError::Unknown { what: ENTRY })? {
        WireKeysCommand::RotateRecovery(c) => KeysCommand::RotateRecovery(RotateRecovery {
            successor: WireRecoveryKey::get(at("successor"), c.successor)?,
            signature: array(at("signature"), &c.signature)?,
            sealed_root_key: c.sealed_root_key,
        }),
        WireKeysCommand::ReplaceWraps(c) => KeysCommand::ReplaceWraps(Box::new(ReplaceWraps {
            cluster: id(at("cluster"), &c.cluster)?,
            key_bundle: id(at("key_bundle"), &c.key_bundle)?,
            lease: id(at("lease"), &c.lease)?,
            wraps: get_added(present(at("wraps"), c.wraps)?)?,
        })),
        WireKeysCommand::FinishRotation(WireFinishRotation {}) => KeysCommand::FinishRotation,
        WireKeysCommand::BeginLineage(c) => KeysCommand::BeginLineage(BeginLineage {
            cluster: id(at("cluster"), &c.cluster)?,
            epoch: Epoch::new(c.epoch),
            lineage: c.lineage,
            signing_key: id(at("signing_key"), &c.signing_key)?,
            signature: array(at("signature"), &c.signature)?,
        }),
        WireKeysCommand::ApproveLineage(c) => KeysCommand::ApproveLineage(ApproveLineage {
            cluster: id(at("cluster"), &c.cluster)?,
            signing_key: id(at("signing_key"), &c.signing_key)?,
        }),
        WireKeysCommand::OrderKeys(c) => KeysCommand::OrderKeys(OrderKeys {
            cluster: id(at("cluster"), &c.cluster)?,
            kek: c.kek,
            dek: c.dek,
        }),
        WireKeysCommand::RecordKeys(c) => KeysCommand::RecordKeys(RecordKeys {
            cluster: id(at("cluster"), &c.cluster)?,
            epoch: Epoch::new(c.epoch),
            kek: c.kek,
            dek: c.dek,
        }),
        WireKeysCommand::AttestShare(c) => KeysCommand::AttestShare(AttestShare {
            set: array(at("set"), &c.set)?,
            key: KeyFingerprint::from_bytes(array(at("key"), &c.key)?),
            index: byte(at("index"), c.index)?,
            threshold: byte(at("threshold"), c.threshold)?,
            total: byte(at("total"), c.total)?,
        }),
        WireKeysCommand::AcknowledgeErasure(c) => {
            KeysCommand::AcknowledgeErasure(erasure::get_acknowledge(c))
        }
        WireKeysCommand::SucceedAuthority(c) => {
            KeysCommand::SucceedAuthority(Box::new(ca_rotation::get_rotation(c)))
        }
        WireKeysCommand::ShowAuthority(c) => {
            KeysCommand::ShowAuthority(ca_rotation::get_migrated(c)?)
        }
        WireKeysCommand::EndAuthority(c) => KeysCommand::EndAuthority { force: c.force },
    })
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireFormerKey {
    #[prost(message, optional, tag = "1")]
    key: Option<WireRecoveryKey>,
    #[prost(bytes = "vec", tag = "2")]
    signature: Vec<u8>,
    #[prost(uint64, tag = "3")]
    since_ms: u64,
    #[prost(bool, tag = "4")]
    finished: bool,
}

pub(super) fn put_former(row: &FormerRecoveryKeyRow) -> WireFormerKey {
    WireFormerKey {
        key: Some(WireRecoveryKey::put(&row.key)),
        signature: row.signature.to_vec(),
        since_ms: row.since.as_millis(),
        finished: row.finished,
    }
}

pub(super) fn get_former(wire: WireFormerKey) -> Result<FormerRecoveryKeyRow, DecodeError> {
    let at = |field| FieldLocation("former key row", field);
    Ok(FormerRecoveryKeyRow {
        key: WireRecoveryKey::get(at("key"), wire.key)?,
        signature: array(at("signature"), &wire.signature)?,
        since: LogTime::from_millis(wire.since_ms),
        finished: wire.finished,
    })
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireShareAttestation {
    #[prost(bytes = "vec", tag = "1")]
    set: Vec<u8>,
    #[prost(uint32, tag = "2")]
    index: u32,
    #[prost(uint64, tag = "3")]
    at_ms: u64,
    #[prost(uint32, tag = "4")]
    threshold: u32,
    #[prost(uint32, tag = "5")]
    total: u32,
}

pub(super) fn put_attest(
    (set, index): ([u8; 5], u8),
    row: ShareAttestation,
) -> WireShareAttestation {
    WireShareAttestation {
        set: set.to_vec(),
        index: u32::from(index),
        at_ms: row.at.as_millis(),
        threshold: u32::from(row.threshold),
        total: u32::from(row.total),
    }
}

pub(super) fn get_attest(
    wire: &WireShareAttestation,
) -> Result<(([u8; 5], u8), ShareAttestation), DecodeError> {
    let at = |field| FieldLocation("attest row", field);
    let key = (array(at("set"), &wire.set)?, byte(at("index"), wire.index)?);
    let row = ShareAttestation {
        at: LogTime::from_millis(wire.at_ms),
        threshold: byte(at("threshold"), wire.threshold)?,
        total: byte(at("total"), wire.total)?,
    };
    Ok((key, row))
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireOrders {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(uint64, tag = "2")]
    kek: u64,
    #[prost(uint64, tag = "3")]
    kek_done: u64,
    #[prost(uint64, tag = "4")]
    dek: u64,
    #[prost(uint64, tag = "5")]
    dek_done: u64,
}

pub(super) fn put_orders(cluster: &ClusterId, row: KeyOrders) -> WireOrders {
    WireOrders {
        cluster: cluster.put(),
        kek: row.kek,
        kek_done: row.kek_done,
        dek: row.dek,
        dek_done: row.dek_done,
    }
}

pub(super) fn get_orders(wire: &WireOrders) -> Result<(ClusterId, KeyOrders), DecodeError> {
    let row = KeyOrders {
        kek: wire.kek,
        kek_done: wire.kek_done,
        dek: wire.dek,
        dek_done: wire.dek_done,
    };
    Ok((id(FieldLocation("key orders row", "cluster"), &wire.cluster)?, row))
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireLineage {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    /// Concatenated public signing keys.
    #[prost(bytes = "vec", tag = "2")]
    former: Vec<u8>,
    #[prost(uint64, optional, tag = "3")]
    unapproved_ms: Option<u64>,
}

pub(super) fn put_lineage(cluster: &ClusterId, row: &Lineage) -> WireLineage {
    WireLineage {
        cluster: cluster.put(),
        former: put_ids::<SigningPublicKey>(&row.former),
        unapproved_ms: row.unapproved.map(LogTime::as_millis),
    }
}

pub(super) fn get_lineage(wire: &WireLineage) -> Result<(ClusterId, Lineage), DecodeError> {
    let at = |field| FieldLocation("lineage row", field);
    let row = Lineage {
        former: ids(at("former"), &wire.former)?,
        unapproved: wire.unapproved_ms.map(LogTime::from_millis),
    };
    Ok((id(at("cluster"), &wire.cluster)?, row))
}
