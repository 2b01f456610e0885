//! Reads only the first entries of a snapshot file, to tell which fleet saved it. Nothing is
//! verified.

use std::io::{BufReader, Read};

use coordinator_core::{State, codec};
use proto_types::FleetId;
use serde::Deserialize;

use super::reader::TEXT_BYTES_MAX;
use super::{META, STATE};

/// Number of bytes at the start of a file that contain its header: two zstd blocks.
pub const HEADER_FILE_BYTES: usize = 256 << 10;

/// The fields of `meta.json` that identify a snapshot. Every format version has them.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct SnapshotHeader {
    pub fleet: FleetId,
    pub fleet_name: String,
    pub index: u64,
    pub log_time_ms: u64,
    pub includes_bundles: bool,
}

impl SnapshotHeader {
    /// Returns `None` if the start of the file is unreadable.
    pub fn peek(file: impl Read) -> Option<Self> {
        peek_entry(file, META, |entry| serde_json::from_reader(entry.take(TEXT_BYTES_MAX)).ok())
    }
}

/// Decodes the state without reading the bundles. Returns `None` if it is unreadable.
pub fn peek_state(file: impl Read) -> Option<State> {
    peek_entry(file, STATE, |entry| codec::read_state(&mut BufReader::new(entry)).ok())
}

/// Decodes one of the first two entries.
fn peek_entry<T>(
    file: impl Read,
    name: &str,
    decode: impl FnOnce(&mut dyn Read) -> Option<T>,
) -> Option<T> {
    let mut archive = tar::Archive::new(zstd::Decoder::new(file).ok()?);
    let mut entries = archive.entries().ok()?.raw(true).take(2).map_while(Result::ok);
    let mut entry = entries.find(|entry| *entry.path_bytes() == *name.as_bytes())?;
    decode(&mut entry)
}
