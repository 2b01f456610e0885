//! Verification of the audit log's hash chain, and the file format of closed segments.
//!
//! The hash at the end of a segment, taken from the state or from the next segment, is enough to
//! detect a change to any byte of the segment.

use std::ops::RangeBounds;

use proto_types::FleetId;

use super::{audit, decode_audit_entry};
use crate::limits::{AUDIT_ENTRY_BYTES_MAX, AUDIT_SEGMENT_ENTRIES};
use crate::model::{AuditEntry, AuditHead, AuditLog, AuditSegment};

const MAGIC: &[u8; 8] = b"SRAUDIT1";
const HEADER_BYTES: usize = 8 + FleetId::LEN + 8 + 32 + 4;

/// An error from parsing or verifying the audit log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    #[error("the data is not a complete audit log segment")]
    Form,
    #[error("it belongs to fleet {found}")]
    OtherFleet { found: FleetId },
    #[error("entry {number} cannot be read")]
    Entry {
        /// The expected entry number.
        number: u64,
    },
    #[error("found entry {found} where entry {number} was expected")]
    Number {
        /// The expected entry number.
        number: u64,
        found: u64,
    },
    #[error("the hash chain does not match at entry {number}: an entry was modified")]
    Hash {
        /// The last entry's number.
        number: u64,
    },
}

impl AuditHead {
    /// Advances over the next entry, decoding only its number. Fails if the number is unreadable or
    /// not consecutive.
    ///
    /// If the chain later reaches a known position, all entries up to that position are unmodified.
    pub fn skip_entry(&mut self, encoded: &[u8]) -> Result<(), ChainError> {
        let number = self.number + 1;
        match audit::entry_number(encoded) {
            Ok(found) if found == number => *self = self.link(encoded),
            Ok(found) => return Err(ChainError::Number { number, found }),
            Err(_) => return Err(ChainError::Entry { number }),
        }
        Ok(())
    }

    /// Decodes the next entry and advances over it. Fails if the entry is malformed or its number
    /// is not consecutive.
    pub fn read_entry(&mut self, encoded: &[u8]) -> Result<AuditEntry, ChainError> {
        let number = self.number + 1;
        let entry = decode_audit_entry(encoded).map_err(|_| ChainError::Entry { number })?;
        if entry.number != number {
            return Err(ChainError::Number { number, found: entry.number });
        }
        *self = self.link(encoded);
        Ok(entry)
    }
}

impl AuditLog {
    /// Encodes the entries after the last closed segment, in the format of a segment.
    pub fn encode_tail(&self, fleet: FleetId) -> Vec<u8> {
        AuditSegment { fleet, previous: self.base, entries: self.tail().cloned().collect() }
            .encode()
    }

    /// Decodes the result of [`Self::encode_tail`], and verifies that it ends at `end`.
    pub fn decode_tail(bytes: &[u8], end: AuditHead) -> Result<Self, ChainError> {
        let tail = AuditSegment::parse_sized(bytes, ..AUDIT_SEGMENT_ENTRIES)?;
        if tail.read()?.1 != end {
            return Err(ChainError::Hash { number: end.number });
        }
        Ok(Self { base: tail.previous, head: end, tail: tail.entries.into(), ..Self::default() })
    }
}

impl AuditSegment {
    /// Encodes the segment in its file format.
    pub fn encode(&self) -> Vec<u8> {
        let length: usize = self.entries.iter().map(|entry| 4 + entry.len()).sum();
        let mut bytes = Vec::with_capacity(HEADER_BYTES + length);
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(self.fleet.as_bytes());
        bytes.extend_from_slice(&self.previous.number.to_le_bytes());
        bytes.extend_from_slice(&self.previous.hash);
        bytes.extend_from_slice(&length_of(self.entries.len()));
        for entry in &self.entries {
            bytes.extend_from_slice(&length_of(entry.len()));
            bytes.extend_from_slice(entry);
        }
        bytes
    }

    /// Parses a segment file and verifies that it belongs to `fleet` and ends at `end`. Any
    /// modified bit causes an error.
    pub fn decode(bytes: &[u8], fleet: FleetId, end: AuditHead) -> Result<Self, ChainError> {
        let segment = Self::parse(bytes)?;
        if segment.fleet != fleet {
            return Err(ChainError::OtherFleet { found: segment.fleet });
        }
        // If the hashes match, the bytes are unmodified and need no decoding. Decode the entries
        // only on a mismatch, to locate the error.
        if segment.compute_end() != end && segment.read()?.1 != end {
            return Err(ChainError::Hash { number: end.number });
        }
        Ok(segment)
    }

    /// Computes the end position from the entry hashes, without decoding the entries.
    fn compute_end(&self) -> AuditHead {
        self.entries.iter().fold(self.previous, |at, encoded| at.link(encoded))
    }

    /// Decodes the entries and returns them with the computed end position. Fails if an entry is
    /// malformed or its number is not consecutive.
    pub fn read(&self) -> Result<(Vec<AuditEntry>, AuditHead), ChainError> {
        let mut at = self.previous;
        let entries = self.entries.iter().map(|encoded| at.read_entry(encoded));
        let entries = entries.collect::<Result<Vec<_>, _>>()?;
        Ok((entries, at))
    }

    /// Parses the structure of a segment file without verifying the hash chain.
    pub fn parse(bytes: &[u8]) -> Result<Self, ChainError> {
        Self::parse_sized(bytes, AUDIT_SEGMENT_ENTRIES..=AUDIT_SEGMENT_ENTRIES)
    }

    fn parse_sized(bytes: &[u8], counts: impl RangeBounds<usize>) -> Result<Self, ChainError> {
        let mut rest = bytes;
        if take(&mut rest, MAGIC.len())? != MAGIC {
            return Err(ChainError::Form);
        }
        let fleet = FleetId::from_bytes(array(take(&mut rest, FleetId::LEN)?)?);
        let number = u64::from_le_bytes(array(take(&mut rest, 8)?)?);
        let previous = AuditHead { number, hash: array(take(&mut rest, 32)?)? };
        let count = length(&mut rest)?;
        if !counts.contains(&count) || !number.is_multiple_of(AUDIT_SEGMENT_ENTRIES as u64) {
            return Err(ChainError::Form);
        }
        let mut entries = Vec::with_capacity(count);
        for _ in 0..count {
            let length = length(&mut rest)?;
            if length > AUDIT_ENTRY_BYTES_MAX {
                return Err(ChainError::Form);
            }
            entries.push(take(&mut rest, length)?.into());
        }
        if !rest.is_empty() {
            return Err(ChainError::Form);
        }
        // The number in `previous` is untrusted, so reject values that would overflow.
        number.checked_add(count as u64 + 1).ok_or(ChainError::Form)?;
        Ok(Self { fleet, previous, entries })
    }
}

fn length_of(length: usize) -> [u8; 4] {
    u32::try_from(length).expect("entries and their number are bounded").to_le_bytes()
}

fn length(rest: &mut &[u8]) -> Result<usize, ChainError> {
    let length = u32::from_le_bytes(array(take(rest, 4)?)?);
    usize::try_from(length).map_err(|_| ChainError::Form)
}

fn take<'a>(rest: &mut &'a [u8], bytes: usize) -> Result<&'a [u8], ChainError> {
    let (taken, tail) = rest.split_at_checked(bytes).ok_or(ChainError::Form)?;
    *rest = tail;
    Ok(taken)
}

fn array<const N: usize>(bytes: &[u8]) -> Result<[u8; N], ChainError> {
    bytes.try_into().map_err(|_| ChainError::Form)
}
