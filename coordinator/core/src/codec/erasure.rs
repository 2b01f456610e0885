//! Encodes the state rows for holds, which protect backups from deletion, and for the records that
//! track the erasure of deleted clusters' keys.

use prost::Message;
use proto_types::{BundleId, ClusterId, LogIndex, LogTime, NodeId, Sequence};

use super::DecodeError;
use super::commands::WireHold;
use super::convert::WireValue;
use super::wire::{FieldLocation, WireId, id};
use crate::command::HoldPoint;
use crate::model::{Erasure, Hold};

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireHoldRow {
    #[prost(message, optional, tag = "1")]
    point: Option<WireHold>,
    #[prost(string, tag = "2")]
    by: String,
    #[prost(uint64, tag = "3")]
    since_ms: u64,
}

pub(super) fn put_hold_row((cluster, sequence): (ClusterId, Sequence), row: &Hold) -> WireHoldRow {
    let point = HoldPoint { cluster, sequence, until: row.until }.to_wire();
    WireHoldRow { point, by: row.by.clone(), since_ms: row.since.as_millis() }
}

pub(super) fn get_hold_row(
    wire: WireHoldRow,
) -> Result<((ClusterId, Sequence), Hold), DecodeError> {
    let at = FieldLocation("hold row", "point");
    let point = HoldPoint::from_wire(at, wire.point)?;
    let since = LogTime::from_millis(wire.since_ms);
    Ok(((point.cluster, point.sequence), Hold { until: point.until, by: wire.by, since }))
}

#[derive(Clone, Copy, PartialEq, Message)]
struct WireErasureNode {
    #[prost(uint64, tag = "1")]
    node: u64,
    /// Time at which the node acknowledged the erasure, if it has done so.
    #[prost(uint64, optional, tag = "2")]
    said_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct WireErasureObject {
    #[prost(uint64, tag = "1")]
    generation: u64,
    #[prost(bytes = "vec", tag = "2")]
    bundle: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireErasure {
    #[prost(uint64, tag = "1")]
    act: u64,
    #[prost(bytes = "vec", tag = "2")]
    cluster: Vec<u8>,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(uint64, tag = "4")]
    registered_ms: u64,
    #[prost(string, tag = "5")]
    requested_by: String,
    #[prost(string, tag = "6")]
    approved_by: String,
    #[prost(uint64, tag = "7")]
    erased_ms: u64,
    #[prost(uint64, tag = "8")]
    index: u64,
    #[prost(message, repeated, tag = "9")]
    nodes: Vec<WireErasureNode>,
    #[prost(message, repeated, tag = "10")]
    objects: Vec<WireErasureObject>,
}

pub(super) fn put_erasure(act: LogIndex, row: &Erasure) -> WireErasure {
    let node = |(node, acknowledged_at): (&NodeId, &Option<LogTime>)| WireErasureNode {
        node: node.get(),
        said_ms: acknowledged_at.map(LogTime::as_millis),
    };
    let object = |(generation, bundle): &(LogIndex, BundleId)| WireErasureObject {
        generation: generation.get(),
        bundle: bundle.put(),
    };
    WireErasure {
        act: act.get(),
        cluster: row.cluster.put(),
        name: row.name.clone(),
        registered_ms: row.registered.as_millis(),
        requested_by: row.requested_by.clone(),
        approved_by: row.approved_by.clone(),
        erased_ms: row.erased.as_millis(),
        index: row.index.get(),
        nodes: row.nodes.iter().map(node).collect(),
        objects: row.objects.iter().map(object).collect(),
    }
}

pub(super) fn get_erasure(wire: WireErasure) -> Result<(LogIndex, Erasure), DecodeError> {
    let at = |field| FieldLocation("erasure row", field);
    if !wire.nodes.is_sorted_by(|a, b| a.node < b.node) {
        return Err(at("nodes").invalid());
    }
    let nodes = wire.nodes.iter();
    let objects = wire.objects.iter();
    let row = Erasure {
        cluster: id(at("cluster"), &wire.cluster)?,
        name: wire.name,
        registered: LogTime::from_millis(wire.registered_ms),
        requested_by: wire.requested_by,
        approved_by: wire.approved_by,
        erased: LogTime::from_millis(wire.erased_ms),
        index: LogIndex::new(wire.index),
        nodes: nodes
            .map(|row| (NodeId::new(row.node), row.said_ms.map(LogTime::from_millis)))
            .collect(),
        objects: objects
            .map(|row| Ok((LogIndex::new(row.generation), id(at("objects"), &row.bundle)?)))
            .collect::<Result<_, DecodeError>>()?,
    };
    Ok((LogIndex::new(wire.act), row))
}
