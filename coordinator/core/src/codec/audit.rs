//! Encodes audit entries, request senders and the audit log's rows in the state.
//!
//! An entry's encoded bytes are hashed, so its encoding is canonical and must never change.

use std::sync::Arc;

use prost::Message;
use proto_types::{LogIndex, LogTime, NodeId, Sequence};

use super::DecodeError;
use super::convert::wire_value;
use super::wire::{
    FieldLocation, WireId, WireWord, array, array_or_none, id, id_or_none, present, put_or_none,
};
use crate::command::RecordAct;
use crate::limits::{AUDIT_ENTRY_BYTES_MAX, AUDIT_SEGMENT_ENTRIES};
use crate::model::{
    Actor, AuditEntry, AuditHead, AuditLog, AuditRefusalKey, AuditSender, AuditSubject,
    OperatorRole, PendingRefusals,
};

pub(super) const DATA_NAME: &str = "audit log";

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireActor {
    /// 1 operator, 2 agent, 3 coordinator, 4 token, 5 console.
    #[prost(uint32, tag = "1")]
    kind: u32,
    /// Set for a user.
    #[prost(string, tag = "2")]
    name: String,
    /// Set for a user.
    #[prost(uint32, tag = "3")]
    role: u32,
    /// The agent's cluster ID, or the prefix of the token's hash.
    #[prost(bytes = "vec", tag = "4")]
    id: Vec<u8>,
    /// Set for a coordinator or console.
    #[prost(uint64, tag = "5")]
    node: u64,
}

impl WireActor {
    fn put(actor: &Actor) -> Self {
        let empty = Self::default();
        match actor {
            Actor::Operator { name, role } => {
                Self { kind: 1, name: name.clone(), role: role.number(), ..empty }
            }
            Actor::Agent(cluster) => Self { kind: 2, id: cluster.put(), ..empty },
            Actor::Coordinator(node) => Self { kind: 3, node: node.get(), ..empty },
            Actor::Token(hash) => Self { kind: 4, id: hash.to_vec(), ..empty },
            Actor::Console(node) => Self { kind: 5, node: node.get(), ..empty },
        }
    }

    fn get(wire: Option<Self>) -> Result<Actor, DecodeError> {
        let at = FieldLocation(DATA_NAME, "actor");
        let wire = present(at, wire)?;
        let node = NodeId::new(wire.node);
        let actor = match wire.kind {
            1 => Actor::Operator {
                name: wire.name.clone(),
                role: OperatorRole::of(wire.role).ok_or_else(|| at.invalid())?,
            },
            2 => Actor::Agent(id(at, &wire.id)?),
            3 => Actor::Coordinator(node),
            4 => Actor::Token(array(at, &wire.id)?),
            5 => Actor::Console(node),
            _ => return Err(DecodeError::Unknown { what: DATA_NAME }),
        };
        // Reject fields that do not apply to this kind.
        if Self::put(&actor) == wire { Ok(actor) } else { Err(at.invalid()) }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireSender {
    #[prost(message, optional, tag = "1")]
    actor: Option<WireActor>,
    #[prost(bytes = "vec", tag = "2")]
    certificate: Vec<u8>,
    #[prost(uint64, tag = "3")]
    via: u64,
}

impl WireSender {
    pub(super) fn put(sender: &AuditSender) -> Self {
        Self {
            actor: Some(WireActor::put(&sender.actor)),
            certificate: sender.certificate.map(|digest| digest.to_vec()).unwrap_or_default(),
            via: sender.via.get(),
        }
    }
    pub(super) fn get(wire: Self) -> Result<AuditSender, DecodeError> {
        Ok(AuditSender {
            actor: WireActor::get(wire.actor)?,
            certificate: array_or_none(FieldLocation(DATA_NAME, "certificate"), &wire.certificate)?,
            via: NodeId::new(wire.via),
        })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireSubject {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(uint64, optional, tag = "2")]
    sequence: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    node: Option<u64>,
    #[prost(string, tag = "4")]
    text: String,
}

impl WireSubject {
    fn put(subject: &AuditSubject) -> Option<Self> {
        (*subject != AuditSubject::default()).then(|| Self {
            cluster: put_or_none(subject.cluster.as_ref()),
            sequence: subject.sequence.map(Sequence::get),
            node: subject.node.map(NodeId::get),
            text: subject.text.clone(),
        })
    }
    fn get(wire: Option<Self>) -> Result<AuditSubject, DecodeError> {
        let at = FieldLocation(DATA_NAME, "subject");
        let Some(wire) = wire else { return Ok(AuditSubject::default()) };
        let subject = AuditSubject {
            cluster: id_or_none(at, &wire.cluster)?,
            sequence: wire.sequence.map(Sequence::new),
            node: wire.node.map(NodeId::new),
            text: wire.text,
        };
        // An empty subject must be encoded as absent.
        if subject == AuditSubject::default() { Err(at.invalid()) } else { Ok(subject) }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireEntry {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(uint64, tag = "2")]
    time_ms: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(message, optional, tag = "4")]
    sender: Option<WireSender>,
    #[prost(string, tag = "5")]
    act: String,
    #[prost(message, optional, tag = "6")]
    subject: Option<WireSubject>,
    #[prost(string, tag = "7")]
    refusal: String,
    #[prost(uint64, tag = "8")]
    count: u64,
}

pub(super) fn put_entry(entry: &AuditEntry) -> WireEntry {
    WireEntry {
        number: entry.number,
        time_ms: entry.time.as_millis(),
        index: entry.index.get(),
        sender: Some(WireSender::put(&entry.sender)),
        act: entry.act.clone(),
        subject: WireSubject::put(&entry.subject),
        refusal: entry.refusal.clone(),
        count: entry.count,
    }
}

/// A partial entry, used to decode only the number.
#[derive(Clone, PartialEq, Message)]
struct WireAuditEntryNumber {
    #[prost(uint64, tag = "1")]
    number: u64,
}

pub(super) fn entry_number(bytes: &[u8]) -> Result<u64, DecodeError> {
    let wire = WireAuditEntryNumber::decode(bytes);
    wire.map(|wire| wire.number)
        .map_err(|source| DecodeError::Malformed { what: DATA_NAME, source })
}

pub(super) fn get_entry(wire: WireEntry) -> Result<AuditEntry, DecodeError> {
    Ok(AuditEntry {
        number: wire.number,
        time: LogTime::from_millis(wire.time_ms),
        index: LogIndex::new(wire.index),
        sender: WireSender::get(present(FieldLocation(DATA_NAME, "sender"), wire.sender)?)?,
        act: wire.act,
        subject: WireSubject::get(wire.subject)?,
        refusal: wire.refusal,
        count: wire.count,
    })
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireRecordAct {
    #[prost(string, tag = "1")]
    act: String,
    #[prost(message, optional, tag = "2")]
    subject: Option<WireSubject>,
    #[prost(string, tag = "3")]
    refusal: String,
    #[prost(uint64, tag = "4")]
    count: u64,
}

wire_value!(RecordAct as WireRecordAct, |command| put_record(command), |_, wire| get_record(wire));

fn put_record(command: &RecordAct) -> WireRecordAct {
    WireRecordAct {
        act: command.act.clone(),
        subject: WireSubject::put(&command.subject),
        refusal: command.refusal.clone(),
        count: command.count,
    }
}

fn get_record(wire: WireRecordAct) -> Result<RecordAct, DecodeError> {
    Ok(RecordAct {
        act: wire.act,
        subject: WireSubject::get(wire.subject)?,
        refusal: wire.refusal,
        count: wire.count,
    })
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireLog {
    #[prost(uint64, tag = "1")]
    base: u64,
    #[prost(bytes = "vec", tag = "2")]
    base_hash: Vec<u8>,
    #[prost(uint64, tag = "3")]
    head: u64,
    #[prost(bytes = "vec", tag = "4")]
    head_hash: Vec<u8>,
}

pub(super) fn put_log(log: &AuditLog) -> WireLog {
    WireLog {
        base: log.base.number,
        base_hash: log.base.hash.to_vec(),
        head: log.head.number,
        head_hash: log.head.hash.to_vec(),
    }
}

pub(super) fn get_log(wire: &WireLog) -> Result<AuditLog, DecodeError> {
    let at = |field| FieldLocation(DATA_NAME, field);
    let base = AuditHead { number: wire.base, hash: array(at("base"), &wire.base_hash)? };
    let head = AuditHead { number: wire.head, hash: array(at("head"), &wire.head_hash)? };
    let length = head.number.checked_sub(base.number).ok_or_else(|| at("head").invalid())?;
    let segment = AUDIT_SEGMENT_ENTRIES as u64;
    if head.number == 0 || !base.number.is_multiple_of(segment) || length >= segment {
        return Err(at("head").invalid());
    }
    Ok(AuditLog { base, head, ..AuditLog::default() })
}

/// Appends an encoded entry to the log that is being read.
pub(super) fn add_entry(log: &mut AuditLog, encoded: Vec<u8>) -> Result<(), DecodeError> {
    if encoded.len() > AUDIT_ENTRY_BYTES_MAX || log.tail.len() >= AUDIT_SEGMENT_ENTRIES {
        return Err(FieldLocation(DATA_NAME, "entry").invalid());
    }
    log.tail.push_back(Arc::from(encoded));
    Ok(())
}

/// Verifies that the entries form a hash chain from the last closed segment to the head.
pub(super) fn check_log(log: &AuditLog) -> Result<(), DecodeError> {
    let mut at = log.base;
    for encoded in &log.tail {
        at.read_entry(encoded).map_err(|_| FieldLocation(DATA_NAME, "entry").invalid())?;
    }
    if at != log.head || (at.number == 0 && !log.pending.is_empty()) {
        let what = "the audit log's hash chain does not match its head";
        return Err(DecodeError::Contradiction { what });
    }
    Ok(())
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WirePendingRefusals {
    /// The sender of the most recent rejection.
    #[prost(message, optional, tag = "1")]
    sender: Option<WireSender>,
    #[prost(string, tag = "2")]
    act: String,
    #[prost(string, tag = "3")]
    code: String,
    #[prost(uint64, tag = "4")]
    since_ms: u64,
    #[prost(uint64, tag = "5")]
    count: u64,
    #[prost(message, optional, tag = "6")]
    subject: Option<WireSubject>,
}

pub(super) fn put_pending(
    (actor, act, code): &AuditRefusalKey,
    row: &PendingRefusals,
) -> WirePendingRefusals {
    let sender = AuditSender { actor: actor.clone(), certificate: row.certificate, via: row.via };
    WirePendingRefusals {
        sender: Some(WireSender::put(&sender)),
        act: act.clone(),
        code: code.clone(),
        since_ms: row.since.as_millis(),
        count: row.count,
        subject: WireSubject::put(&row.subject),
    }
}

pub(super) fn get_pending(
    wire: WirePendingRefusals,
) -> Result<(AuditRefusalKey, PendingRefusals), DecodeError> {
    let sender = WireSender::get(present(FieldLocation(DATA_NAME, "sender"), wire.sender)?)?;
    let row = PendingRefusals {
        since: LogTime::from_millis(wire.since_ms),
        count: wire.count,
        certificate: sender.certificate,
        via: sender.via,
        subject: WireSubject::get(wire.subject)?,
    };
    Ok(((sender.actor, wire.act, wire.code), row))
}
