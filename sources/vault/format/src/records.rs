//! Streaming parser for the records in `state.bin`.
//!
//! Vault writes length-prefixed protobuf messages. Consul writes a header, then a type byte and a
//! MessagePack value for each record.

use std::io::{self, BufRead, Read};

use prost::Message;
use rmpv::Value;
use zeroize::Zeroizing;

use crate::consul::ConsulSnapshotKvEntry;
use crate::{ArchiveError, Product};

/// Maximum size of a record. Servers accept entries of about 1 MiB, but Consul keeps all in-flight
/// chunked writes in a single record.
const RECORD_BYTES_MAX: u64 = 64 << 20;
/// A service's proxy configuration is arbitrary JSON. The decoder counts each level twice.
pub(crate) const DEPTH_MAX: usize = 512;
/// Start of a MessagePack map with the single key `LastIndex`.
const CONSUL_HEADER: &[u8] = b"\x81\xa9LastIndex";
const CONSUL_KEY: u8 = 2;
const INVALID_RECORD: ArchiveError = ArchiveError::Damaged("state.bin contains an invalid record");

#[derive(Message)]
struct StorageEntry {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// A decoded record of `state.bin`.
pub(crate) enum StateRecord {
    /// A Vault storage entry.
    Entry { key: String, value: Vec<u8> },
    /// A Consul KV entry.
    Key(ConsulSnapshotKvEntry),
    /// Any other Consul record, with its type.
    Other(u8, Value),
    /// The header of a Consul state.
    Header,
}

pub(crate) struct StateRecordReader<R> {
    from: io::Chain<io::Cursor<Vec<u8>>, R>,
    pub(crate) product: Product,
    is_first: bool,
    /// Raw bytes of the most recent record.
    pub(crate) raw: Zeroizing<Vec<u8>>,
}

/// A reader that copies everything it reads into a buffer.
struct RecordingReader<'a, R>(io::Take<&'a mut R>, &'a mut Vec<u8>);

impl<R: Read> Read for RecordingReader<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(into)?;
        self.1.extend_from_slice(&into[..read]);
        Ok(read)
    }
}

fn map_read_error(error: io::Error) -> ArchiveError {
    match error.raw_os_error() {
        Some(_) => ArchiveError::Unreadable(error),
        // The archive reader determines whether the archive is truncated or the record is invalid.
        None => INVALID_RECORD,
    }
}

impl<R: BufRead> StateRecordReader<R> {
    /// Creates a reader, detecting the product from the first bytes.
    pub(crate) fn new(mut from: R) -> Result<Self, ArchiveError> {
        let mut head = Vec::new();
        from.by_ref()
            .take(CONSUL_HEADER.len() as u64)
            .read_to_end(&mut head)
            .map_err(map_read_error)?;
        let product = if head == CONSUL_HEADER { Product::Consul } else { Product::Vault };
        let from = io::Cursor::new(head).chain(from);
        Ok(Self { from, product, is_first: true, raw: Zeroizing::default() })
    }

    pub(crate) fn next(&mut self) -> Result<Option<StateRecord>, ArchiveError> {
        self.raw.clear();
        if self.from.fill_buf().map_err(map_read_error)?.is_empty() {
            return Ok(None);
        }
        let is_first = std::mem::take(&mut self.is_first);
        let mut from = RecordingReader(self.from.by_ref().take(RECORD_BYTES_MAX), &mut self.raw);
        let record = match self.product {
            Product::Vault => entry(&mut from)?,
            Product::Consul if is_first => value(&mut from).map(|_| StateRecord::Header)?,
            Product::Consul => match (byte(&mut from)?, value(&mut from)?) {
                (CONSUL_KEY, value) => {
                    StateRecord::Key(ConsulSnapshotKvEntry::of(value).ok_or(INVALID_RECORD)?)
                }
                (kind, value) => StateRecord::Other(kind, value),
            },
        };
        Ok(Some(record))
    }

    /// Returns the underlying reader, positioned after the last record.
    pub(crate) fn into_inner(self) -> R {
        self.from.into_inner().1
    }
}

fn byte(from: &mut impl Read) -> Result<u8, ArchiveError> {
    let mut byte = [0];
    from.read_exact(&mut byte).map_err(map_read_error)?;
    Ok(byte[0])
}

fn value(from: &mut impl Read) -> Result<Value, ArchiveError> {
    rmpv::decode::read_value_with_max_depth(from, DEPTH_MAX)
        .map_err(|error| map_read_error(error.into()))
}

fn entry<R: Read>(from: &mut RecordingReader<'_, R>) -> Result<StateRecord, ArchiveError> {
    while byte(from)? & 0x80 != 0 && from.1.len() < 10 {}
    let length = prost::decode_length_delimiter(&from.1[..]).map_err(|_| INVALID_RECORD)?;
    let RecordingReader(from, raw) = from;
    let begin = raw.len();
    if from.take(length as u64).read_to_end(raw).map_err(map_read_error)? < length {
        return Err(INVALID_RECORD);
    }
    let StorageEntry { key, value } =
        StorageEntry::decode(&raw[begin..]).map_err(|_| INVALID_RECORD)?;
    if key.is_empty() { Err(INVALID_RECORD) } else { Ok(StateRecord::Entry { key, value }) }
}
