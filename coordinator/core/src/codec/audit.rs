//! Encodes audit entries, request senders and the audit log's rows in the state.
//!
//! An entry's encoded bytes are hashed, so its encoding is canonical and must never change.

use std::sync::Arc;

use prost::Message;

use super::DecodeError;
use super::convert::{FieldLocation, WireEntry, WireValue};
use crate::command::RecordEvent;
use crate::limits::{AUDIT_ENTRY_BYTES_MAX, AUDIT_SEGMENT_ENTRIES};
use crate::model::{
    Actor, AuditEntry, AuditHead, AuditLog, AuditRefusalKey, AuditSender, AuditSubject,
    PendingRefusals,
};

pub(super) const DATA_NAME: &str = "audit log";

wire_messages! {
    message WireSender for AuditSender as "audit log" {
        message<WireActor> actor = 1;
        bytes certificate = 2;
        uint64 via = 3;
    }

    message WireAuditEntry for AuditEntry {
        uint64 number = 1;
        uint64 time = 2;
        uint64 index = 3;
        message<WireSender> sender = 4;
        string act = 5;
        message<WireSubject> subject = 6;
        string refusal = 7;
        uint64 count = 8;
    }

    message WireRecordEvent for RecordEvent {
        string action = 1;
        message<WireSubject> subject = 2;
        string refusal = 3;
        uint64 count = 4;
    }
}

wire_structs! {
    message WireActor {
        uint32 kind = 1;
        string name = 2;
        uint32 role = 3;
        // The agent's cluster ID, or the prefix of the token's hash.
        bytes id = 4;
        uint64 node = 5;
    }

    message WireSubject {
        bytes cluster = 1;
        optional<uint64> sequence = 2;
        optional<uint64> node = 3;
        string text = 4;
    }

    // A partial entry, used to decode only the number.
    message WireAuditEntryNumber {
        uint64 number = 1;
    }

    message WireLog {
        uint64 base = 1;
        bytes base_hash = 2;
        uint64 head = 3;
        bytes head_hash = 4;
    }

    message WirePendingRefusals {
        // The sender of the most recent rejection.
        message<WireSender> sender = 1;
        string action = 2;
        string code = 3;
        uint64 since = 4;
        uint64 count = 5;
        message<WireSubject> subject = 6;
    }
}

wire_kinds! {
    Actor as WireActor in "audit log";
    1 => User { name: name, role: role },
    2 => Agent { 0: id },
    3 => Coordinator { 0: node },
    4 => Token { 0: id },
    5 => Console { 0: node },
    _ => unknown,
}

// An empty subject must be encoded as absent.
wire_value!(
    AuditSubject as Option<WireSubject>,
    |subject| (*subject != Self::default()).then(|| WireSubject {
        cluster: subject.cluster.to_wire(),
        sequence: subject.sequence.to_wire(),
        node: subject.node.to_wire(),
        text: subject.text.clone(),
    }),
    |at, wire| {
        let Some(wire) = wire else { return Ok(Self::default()) };
        let subject = Self {
            cluster: at.decode(wire.cluster)?,
            sequence: at.decode(wire.sequence)?,
            node: at.decode(wire.node)?,
            text: wire.text,
        };
        at.require(subject != Self::default()).map(|()| subject)
    }
);

// The entries and pending rejections follow as separate rows.
wire_value!(
    AuditLog as WireLog,
    |log| WireLog {
        base: log.base.number,
        base_hash: log.base.hash.to_vec(),
        head: log.head.number,
        head_hash: log.head.hash.to_vec(),
    },
    |_, wire| {
        let at = |field| FieldLocation(DATA_NAME, field);
        let base = AuditHead { number: wire.base, hash: at("base").decode(wire.base_hash)? };
        let head = AuditHead { number: wire.head, hash: at("head").decode(wire.head_hash)? };
        let length = at("head").present(head.number.checked_sub(base.number))?;
        let segment = AUDIT_SEGMENT_ENTRIES as u64;
        if head.number == 0 || !base.number.is_multiple_of(segment) || length >= segment {
            return Err(at("head").invalid());
        }
        Ok(AuditLog { base, head, ..AuditLog::default() })
    }
);

impl WireEntry<AuditRefusalKey, WirePendingRefusals> for PendingRefusals {
    fn to_entry(&self, (actor, action, code): &AuditRefusalKey) -> WirePendingRefusals {
        let sender =
            AuditSender { actor: actor.clone(), certificate: self.certificate, via: self.via };
        WirePendingRefusals {
            sender: sender.to_wire(),
            action: action.clone(),
            code: code.clone(),
            since: self.since.to_wire(),
            count: self.count,
            subject: self.subject.to_wire(),
        }
    }

    fn from_entry(
        _: FieldLocation,
        wire: WirePendingRefusals,
    ) -> Result<(AuditRefusalKey, Self), DecodeError> {
        let at = |field| FieldLocation(DATA_NAME, field);
        let AuditSender { actor, certificate, via } = at("sender").decode(wire.sender)?;
        let (since, subject) =
            (at("since").decode(wire.since)?, at("subject").decode(wire.subject)?);
        let row = Self { since, count: wire.count, certificate, via, subject };
        Ok(((actor, wire.action, wire.code), row))
    }
}

/// Decodes only the number of an audit entry, for callers that verify the rest by its hash.
pub(super) fn entry_number(bytes: &[u8]) -> Result<u64, DecodeError> {
    let wire = WireAuditEntryNumber::decode(bytes);
    wire.map(|wire| wire.number)
        .map_err(|source| DecodeError::Malformed { what: DATA_NAME, source })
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
