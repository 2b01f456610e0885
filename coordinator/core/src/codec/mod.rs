//! Versioned protobuf encoding of log entries, outcomes and the replicated state.
//!
//! The wire structs are separate from the domain types and have explicit field tags. Golden files
//! are in `tests/fixtures/`. Decoders accept only the exact bytes that the encoders produce. Any
//! other data in a node's log or state stops the node, because skipping it would make replicas
//! diverge.

#[macro_use]
mod macros;

mod access;
mod audit;
pub(crate) mod audit_chain;
mod bucket;
mod commands;
mod commit;
mod convert;
mod enrollment;
mod keys;
mod notifications;
mod outcome;
mod request;
mod retention;
mod sso;
mod state;
mod tasks;

use std::io;

use prost::Message;
use proto_types::{Code, Level};

use crate::command::Request;
use crate::model::{AuditEntry, AuditSender, Outcome};
use crate::state::State;
use audit::{WireAuditEntry, WireSender};
use convert::{FieldLocation, WireValue};
use outcome::WireOutcome;
use request::WireRequest;

pub(crate) use access::{decode_key_packages, encode_key_packages};
pub use state::{read_state, write_state, write_state_first, write_state_rest};

/// Version of encoded requests.
pub const REQUEST_VERSION: u8 = 1;
/// Version of encoded outcomes.
pub const OUTCOME_VERSION: u8 = 1;
/// Version of the encoded state.
pub const STATE_VERSION: u16 = 1;
/// Magic bytes at the start of an encoded state.
pub const STATE_MAGIC: [u8; 8] = *b"SRSTATE\0";

/// An error from decoding. A node must stop if it cannot decode its own log or state.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error(
        "the {what} is empty: restore the damaged file in the data directory, or rejoin as a new \
         coordinator"
    )]
    Empty {
        /// The type of data being decoded.
        what: &'static str,
    },
    #[error(
        "the {what} has format version {found}, but this build supports up to {newest}: use the \
         strongroom version that wrote it, or a newer one"
    )]
    UnsupportedVersion {
        /// The type of data being decoded.
        what: &'static str,
        found: u16,
        /// The newest version that this build can read.
        newest: u16,
    },
    /// A command, outcome, row or field from a newer release.
    #[error("the {what} contains data that this build does not support: use a newer strongroom")]
    Unknown {
        /// The type of data being decoded.
        what: &'static str,
    },
    /// The bytes are not a valid protobuf message.
    #[error("the {what} is damaged")]
    Malformed {
        /// The type of data being decoded.
        what: &'static str,
        #[source]
        source: prost::DecodeError,
    },
    /// A field has a value that no encoder produces.
    #[error("the {what} is damaged: its field {field} is not valid")]
    Field {
        /// The type of data being decoded.
        what: &'static str,
        field: &'static str,
    },
    #[error("the data is not a coordinator's replicated state: the magic bytes are wrong")]
    NotAState,
    /// A row exceeds the maximum encoded length.
    #[error(
        "the coordinator's replicated state is damaged: a record has an invalid length of {bytes} bytes"
    )]
    RowTooLong {
        /// The declared length.
        bytes: u32,
    },
    #[error(
        "the coordinator's replicated state is damaged: found {found} records, but expected {expected}"
    )]
    RowCount { found: u64, expected: u64 },
    #[error("the coordinator's replicated state is damaged: its records are inconsistent ({what})")]
    Contradiction {
        /// Description of the inconsistency.
        what: &'static str,
    },
    /// The reader failed, or ended before the last row.
    #[error("cannot read the complete state")]
    Read(#[source] io::Error),
}

impl DecodeError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::UnsupportedVersion { .. } | Self::Unknown { .. } => Code::UnsupportedVersion,
            Self::Empty { .. }
            | Self::Malformed { .. }
            | Self::Field { .. }
            | Self::NotAState
            | Self::RowTooLong { .. }
            | Self::RowCount { .. }
            | Self::Contradiction { .. } => Code::Damaged,
            Self::Read(_) => Code::LocalIo,
        }
    }
}

/// Encodes a log entry: a version byte followed by the request.
pub fn encode_request(request: &Request) -> Vec<u8> {
    encode_versioned(REQUEST_VERSION, &WireValue::<WireRequest>::to_wire(request))
}

/// Decodes a log entry. Fails on an unsupported version or command.
pub fn decode_request(bytes: &[u8]) -> Result<Request, DecodeError> {
    let wire: WireRequest = decode_versioned("log entry", REQUEST_VERSION, bytes)?;
    FieldLocation("log entry", "request").decode(wire)
}

/// Returns [`DecodeError::Unknown`] if this build does not support the feature level.
///
/// Intended for tools that read a log or state offline. A running coordinator checks its own
/// supported levels instead.
pub fn require_known(what: &'static str, level: Level) -> Result<(), DecodeError> {
    if level > Level::NEWEST { Err(DecodeError::Unknown { what }) } else { Ok(()) }
}

/// Encodes an outcome: a version byte followed by the outcome.
pub fn encode_outcome(outcome: &Outcome) -> Vec<u8> {
    encode_versioned(OUTCOME_VERSION, &WireValue::<WireOutcome>::to_wire(outcome))
}

/// Decodes an outcome. Fails on an unsupported version or outcome.
pub fn decode_outcome(bytes: &[u8]) -> Result<Outcome, DecodeError> {
    let wire: WireOutcome = decode_versioned("outcome", OUTCOME_VERSION, bytes)?;
    FieldLocation("outcome", "kind").decode(wire)
}

/// Encodes an audit entry into the bytes that are hashed. There is no version byte, because the
/// hash label includes the version.
pub fn encode_audit_entry(entry: &AuditEntry) -> Vec<u8> {
    WireValue::<WireAuditEntry>::to_wire(entry).encode_to_vec()
}

/// Decodes an audit entry. Fails if it was written by a newer release.
pub fn decode_audit_entry(bytes: &[u8]) -> Result<AuditEntry, DecodeError> {
    let wire: WireAuditEntry = decode_exact(audit::DATA_NAME, bytes)?;
    FieldLocation(audit::DATA_NAME, "entry").decode(wire)
}

/// Encodes a request's sender, which accompanies a forwarded request.
pub fn encode_sender(sender: &AuditSender) -> Vec<u8> {
    WireValue::<WireSender>::to_wire(sender).encode_to_vec()
}

/// Decodes a request's sender. Fails if it was written by a newer release.
pub fn decode_sender(bytes: &[u8]) -> Result<AuditSender, DecodeError> {
    let wire: WireSender = decode_exact(audit::DATA_NAME, bytes)?;
    FieldLocation(audit::DATA_NAME, "sender").decode(wire)
}

/// Like [`read_state`], but also rejects an unsupported feature level. See [`require_known`].
pub fn read_known_state(input: &mut dyn io::Read) -> Result<State, DecodeError> {
    let state = read_state(input)?;
    require_known("state", state.level())?;
    Ok(state)
}

fn encode_versioned(version: u8, message: &impl Message) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1 + message.encoded_len());
    bytes.push(version);
    message.encode_raw(&mut bytes);
    bytes
}

fn decode_versioned<M: Message + Default>(
    what: &'static str,
    newest: u8,
    bytes: &[u8],
) -> Result<M, DecodeError> {
    let (version, bytes) = bytes.split_first().ok_or(DecodeError::Empty { what })?;
    if *version != newest {
        return Err(DecodeError::UnsupportedVersion {
            what,
            found: u16::from(*version),
            newest: u16::from(newest),
        });
    }
    decode_exact(what, bytes)
}

/// Decodes a message and rejects unknown fields. Protobuf would silently skip fields from a newer
/// release, and replicas would diverge.
fn decode_exact<M: Message + Default>(what: &'static str, bytes: &[u8]) -> Result<M, DecodeError> {
    let message = M::decode(bytes).map_err(|source| DecodeError::Malformed { what, source })?;
    if message.encode_to_vec() != bytes {
        return Err(DecodeError::Unknown { what });
    }
    Ok(message)
}
