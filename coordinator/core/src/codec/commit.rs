//! Encodes backup commits and the bundles that they add.

use prost::{Message, Oneof};
use proto_types::{Epoch, LogTime, NodeId, Sequence};

use super::DecodeError;
use super::convert::{ENTRY, WireValue, wire_value};
use super::tasks::WireCommitOrigin;
use super::wire::{
    FieldLocation, WireId, WireProof, array, id, id_or_none, ids, present, put_ids, put_or_none,
};
use crate::command::{AddedBundle, ChangedContent, CommitContent, CommitPoint};
use crate::model::DroppedBundles;

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireCommitPoint {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(uint64, tag = "2")]
    epoch: u64,
    #[prost(bytes = "vec", tag = "3")]
    lease: Vec<u8>,
    #[prost(uint64, tag = "4")]
    sequence: u64,
    #[prost(bytes = "vec", tag = "5")]
    parent_manifest: Vec<u8>,
    #[prost(uint64, tag = "6")]
    taken_ms: u64,
    #[prost(oneof = "WireContent", tags = "7, 8")]
    content: Option<WireContent>,
    #[prost(message, repeated, tag = "9")]
    proofs: Vec<WireProof>,
    #[prost(uint64, tag = "10")]
    items: u64,
    #[prost(uint64, tag = "11")]
    logical_bytes: u64,
    #[prost(message, optional, tag = "12")]
    origin: Option<WireCommitOrigin>,
}

#[derive(Clone, PartialEq, Oneof)]
enum WireContent {
    #[prost(message, tag = "7")]
    Changed(WireChangedContent),
    /// The signature of the statement that nothing changed.
    #[prost(bytes = "vec", tag = "8")]
    Unchanged(Vec<u8>),
}

#[derive(Clone, PartialEq, Message)]
struct WireChangedContent {
    #[prost(message, repeated, tag = "1")]
    added: Vec<WireAddedBundle>,
    /// Concatenated 8-byte prefixes of bundle IDs.
    #[prost(bytes = "vec", tag = "2")]
    dropped: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    manifest: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    key_bundle: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    wraps: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireAddedBundle {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    bytes: u64,
    #[prost(bytes = "vec", tag = "3")]
    header: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    signature: Vec<u8>,
    #[prost(uint64, repeated, tag = "5")]
    holders: Vec<u64>,
    #[prost(bool, tag = "6")]
    in_bucket: bool,
    /// Absent below feature level 2.
    #[prost(bytes = "vec", tag = "7")]
    carried: Vec<u8>,
}

wire_value!(CommitPoint as WireCommitPoint, |commit| put_commit(commit), |_, wire| {
    get_commit(wire)
});

wire_value!(
    message AddedBundle as WireAddedBundle,
    |bundle| put_added(bundle),
    |_, wire| get_added(wire)
);

fn put_commit(commit: &CommitPoint) -> WireCommitPoint {
    let content = match &commit.content {
        CommitContent::Changed(content) => WireContent::Changed(WireChangedContent {
            added: content.added.iter().map(put_added).collect(),
            dropped: put_ids(content.dropped.prefixes()),
            manifest: content.manifest.put(),
            key_bundle: content.key_bundle.put(),
            wraps: content.wraps.put(),
        }),
        CommitContent::Unchanged { signature } => WireContent::Unchanged(signature.to_vec()),
    };
    WireCommitPoint {
        cluster: commit.cluster.put(),
        epoch: commit.epoch.get(),
        lease: put_or_none(commit.lease.as_ref()),
        sequence: commit.sequence.get(),
        parent_manifest: commit.parent_manifest.put(),
        taken_ms: commit.taken.as_millis(),
        content: Some(content),
        proofs: commit.proofs.iter().map(WireProof::put).collect(),
        items: commit.items,
        logical_bytes: commit.logical_bytes,
        origin: commit.origin.to_wire(),
    }
}

fn get_commit(wire: WireCommitPoint) -> Result<CommitPoint, DecodeError> {
    let at = |field| FieldLocation(ENTRY, field);
    let content = match present(at("content"), wire.content)? {
        WireContent::Changed(changed) => CommitContent::Changed(ChangedContent {
            added: changed.added.into_iter().map(get_added).collect::<Result<_, _>>()?,
            dropped: DroppedBundles::from_prefixes(ids(at("dropped"), &changed.dropped)?),
            manifest: id(at("manifest"), &changed.manifest)?,
            key_bundle: id(at("key_bundle"), &changed.key_bundle)?,
            wraps: id(at("wraps"), &changed.wraps)?,
        }),
        WireContent::Unchanged(signature) => {
            CommitContent::Unchanged { signature: array(at("signature"), &signature)? }
        }
    };
    let proofs = wire.proofs.into_iter().map(|proof| WireProof::get(at("proofs"), proof));
    Ok(CommitPoint {
        cluster: id(at("cluster"), &wire.cluster)?,
        epoch: Epoch::new(wire.epoch),
        lease: id_or_none(at("lease"), &wire.lease)?,
        sequence: Sequence::new(wire.sequence),
        parent_manifest: id(at("parent_manifest"), &wire.parent_manifest)?,
        taken: LogTime::from_millis(wire.taken_ms),
        content,
        proofs: proofs.collect::<Result<_, _>>()?,
        items: wire.items,
        logical_bytes: wire.logical_bytes,
        origin: WireValue::from_wire(at("origin"), wire.origin)?,
    })
}

fn put_added(bundle: &AddedBundle) -> WireAddedBundle {
    WireAddedBundle {
        id: bundle.id.put(),
        bytes: bundle.bytes,
        header: bundle.header.clone(),
        signature: bundle.signature.to_vec(),
        holders: bundle.holders.iter().map(|node| node.get()).collect(),
        in_bucket: bundle.in_bucket,
        carried: bundle.carried.clone(),
    }
}

fn get_added(wire: WireAddedBundle) -> Result<AddedBundle, DecodeError> {
    Ok(AddedBundle {
        id: id(FieldLocation(ENTRY, "added.id"), &wire.id)?,
        bytes: wire.bytes,
        header: wire.header,
        signature: array(FieldLocation(ENTRY, "added.signature"), &wire.signature)?,
        holders: wire.holders.into_iter().map(NodeId::new).collect(),
        in_bucket: wire.in_bucket,
        carried: wire.carried,
    })
}
