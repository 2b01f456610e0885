//! Encoding of the frames and records that follow a segment's header. Each batch is one frame,
//! which is either completely valid or invalid. This module does no I/O.
//!
//! ```text
//! frame  = "SRWF" version:u8 kind:u8 0:u16 position durable body_bytes:u32 records:u32
//!          crc32c:u32 0:u32 body           position, durable = segment:u64 offset:u64
//! record = payload_bytes:u32 kind:u8 0[3] index:u64 crc32c:u32 0:u32 payload
//! ```
//!
//! Integers are little-endian. The body is padded with zeros to a multiple of eight bytes, and the
//! checksum covers the padding.

use super::{LOG_VERSION, WalPosition};

pub(super) const FRAME_HEADER_BYTES: usize = 56;
pub(super) const RECORD_HEADER_BYTES: usize = 24;
/// Frames start at offsets that are multiples of this.
pub(super) const ALIGNMENT: u64 = 8;
const MAGIC: [u8; 4] = *b"SRWF";
const CRC_AT: usize = 48;

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WalFrameKind {
    /// A batch of records.
    Batch,
    /// The end marker of a segment that has a successor.
    End,
}

/// The type of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WalRecordKind {
    /// The Raft entry at `index`.
    Entry,
    /// The vote, which replaces the previous one.
    Vote,
    /// Removes the entries from `index` onward.
    TruncateFrom,
    /// Removes the entries up to and including `index`. The payload is the log ID of the last one.
    Purge,
    /// The last log ID known to be committed. The payload is empty if there is none.
    Committed,
}

impl WalRecordKind {
    const fn to_byte(self) -> u8 {
        match self {
            Self::Entry => 1,
            Self::Vote => 2,
            Self::TruncateFrom => 3,
            Self::Purge => 4,
            Self::Committed => 5,
        }
    }
    const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Entry),
            2 => Some(Self::Vote),
            3 => Some(Self::TruncateFrom),
            4 => Some(Self::Purge),
            5 => Some(Self::Committed),
            _ => None,
        }
    }
}

/// An owned record that is queued for the writer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WalRecord {
    pub(crate) kind: WalRecordKind,
    /// The log index that the record refers to, or 0 if it has none.
    pub(crate) index: u64,
    /// The payload, encoded by `raft::codec`.
    pub(crate) payload: Vec<u8>,
}

impl WalRecord {
    /// Returns the record's encoded size in a frame.
    pub(crate) const fn encoded_bytes(&self) -> usize {
        RECORD_HEADER_BYTES + self.payload.len()
    }
}

/// A record borrowed from a parsed frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WalRecordRef<'a> {
    pub(super) kind: WalRecordKind,
    pub(super) index: u64,
    pub(super) payload: &'a [u8],
}

/// A parsed, valid frame.
#[derive(Debug)]
pub(super) struct WalFrame<'a> {
    pub(super) kind: WalFrameKind,
    /// Everything before this position was durable when the frame was written.
    pub(super) durable: WalPosition,
    /// The records, each with its offset from the start of the frame.
    pub(super) records: Vec<(WalRecordRef<'a>, usize)>,
    /// The frame's length, including header and padding.
    pub(super) bytes: usize,
}

/// Encodes a frame. Returns its bytes and the offset of each record.
pub(super) fn encode(
    kind: WalFrameKind,
    position: WalPosition,
    durable: WalPosition,
    records: &[&WalRecord],
) -> (Vec<u8>, Vec<usize>) {
    let body: usize = records.iter().map(|r| r.encoded_bytes()).sum();
    let body = body.next_multiple_of(ALIGNMENT as usize);
    let mut out = Vec::with_capacity(FRAME_HEADER_BYTES + body);
    out.extend_from_slice(&MAGIC);
    out.push(LOG_VERSION);
    out.push(match kind {
        WalFrameKind::Batch => 1,
        WalFrameKind::End => 2,
    });
    out.extend_from_slice(&[0; 2]);
    for number in [position.segment, position.offset, durable.segment, durable.offset] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    out.extend_from_slice(&length(body).to_le_bytes());
    out.extend_from_slice(&length(records.len()).to_le_bytes());
    out.extend_from_slice(&[0; 8]);
    let mut offsets = Vec::with_capacity(records.len());
    for record in records {
        offsets.push(out.len());
        let start = out.len();
        out.extend_from_slice(&length(record.payload.len()).to_le_bytes());
        out.push(record.kind.to_byte());
        out.extend_from_slice(&[0; 3]);
        out.extend_from_slice(&record.index.to_le_bytes());
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&out[start..]), &record.payload);
        out.extend_from_slice(&checksum.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&record.payload);
    }
    out.resize(FRAME_HEADER_BYTES + body, 0);
    let checksum = checksum_of(&out);
    out[CRC_AT..CRC_AT + 4].copy_from_slice(&checksum.to_le_bytes());
    (out, offsets)
}

/// Parses the frame at the start of `bytes`, which were read from `position`. Returns `None` if
/// there is no valid frame. The caller decides whether that is a torn tail or damage.
pub(super) fn parse(bytes: &[u8], position: WalPosition) -> Option<WalFrame<'_>> {
    let header = bytes.get(..FRAME_HEADER_BYTES)?;
    if header[..4] != MAGIC || header[4] != LOG_VERSION || header[6..8] != [0; 2] {
        return None;
    }
    let kind = match header[5] {
        1 => WalFrameKind::Batch,
        2 => WalFrameKind::End,
        _ => return None,
    };
    let at = |i: usize| u64::from_le_bytes(header[i..i + 8].try_into().expect("eight bytes"));
    let short = |i: usize| u32::from_le_bytes(header[i..i + 4].try_into().expect("four bytes"));
    if (WalPosition { segment: at(8), offset: at(16) }) != position {
        return None;
    }
    let durable = WalPosition { segment: at(24), offset: at(32) };
    let body = short(40) as usize;
    if !body.is_multiple_of(ALIGNMENT as usize) || header[52..] != [0; 4] {
        return None;
    }
    let whole = bytes.get(..FRAME_HEADER_BYTES.checked_add(body)?)?;
    if checksum_of(whole) != short(CRC_AT) {
        return None;
    }
    let mut records = Vec::new();
    let mut offset = FRAME_HEADER_BYTES;
    for _ in 0..short(44) {
        let (record, length) = parse_record(&whole[offset..])?;
        records.push((record, offset));
        offset += length;
    }
    (whole.len() - offset < ALIGNMENT as usize).then_some(WalFrame {
        kind,
        durable,
        records,
        bytes: whole.len(),
    })
}

/// Parses the record at the start of `bytes`, and returns it with its length.
pub(super) fn parse_record(bytes: &[u8]) -> Option<(WalRecordRef<'_>, usize)> {
    let header = bytes.get(..RECORD_HEADER_BYTES)?;
    let payload_bytes = u32::from_le_bytes(header[..4].try_into().expect("four bytes")) as usize;
    let end = RECORD_HEADER_BYTES.checked_add(payload_bytes)?;
    let payload = bytes.get(RECORD_HEADER_BYTES..end)?;
    let checksum = u32::from_le_bytes(header[16..20].try_into().expect("four bytes"));
    if checksum != crc32c::crc32c_append(crc32c::crc32c(&header[..16]), payload) {
        return None;
    }
    let kind = WalRecordKind::from_byte(header[4])?;
    let index = u64::from_le_bytes(header[8..16].try_into().expect("eight bytes"));
    Some((WalRecordRef { kind, index, payload }, end))
}

/// Scans for valid frames after `from` and returns the furthest position that any of them records
/// as durable. Each frame contains its own position, so stray bytes are not mistaken for one.
pub(super) fn durable_according_to_later_frames(
    segment_bytes: &[u8],
    segment: u64,
    starts: std::ops::Range<u64>,
) -> Option<WalPosition> {
    let mut latest = None;
    let mut offset = starts.start.next_multiple_of(ALIGNMENT);
    while let Some(rest) = usize::try_from(offset).ok().and_then(|o| segment_bytes.get(o..)) {
        if offset >= starts.end || rest.len() < FRAME_HEADER_BYTES {
            break;
        }
        if rest[..4] == MAGIC
            && let Some(frame) = parse(rest, WalPosition { segment, offset })
        {
            latest = latest.max(Some(frame.durable));
        }
        offset += ALIGNMENT;
    }
    latest
}

// The checksum field itself is treated as zero.
fn checksum_of(frame: &[u8]) -> u32 {
    let before = crc32c::crc32c(&frame[..CRC_AT]);
    crc32c::crc32c_append(crc32c::crc32c_append(before, &[0; 4]), &frame[CRC_AT + 4..])
}

fn length(value: usize) -> u32 {
    u32::try_from(value).expect("the queue refuses longer records and batches")
}
