//! Compression dictionaries, which store the text that a group of similar blobs shares.
//!
//! A group's records lie between two copies of its dictionary, so damage in one place loses no
//! other blob. Each record locates both copies. Secrets are never part of a group.

use std::collections::HashMap;
use std::ops::Range;

use proto_types::DekId;
use zeroize::Zeroizing;
use zstd::bulk::{Compressor, Decompressor};

use crate::BlobRef;
use crate::encoding::{self, WITH_DICTIONARY};
use crate::record::{MAX_ENCRYPTED_BYTES, PREFIX_BYTES, TAG_BYTES};

/// Maximum plaintext size of a dictionary.
pub(crate) const MAX_BYTES: usize = 512 << 10;
/// Level 3 finds too few matches in a dictionary: it stores a sixth more.
const LEVEL: i32 = 6;
/// Minimum length of a segment. It continues to the next comma, which ends a JSON value.
const SEGMENT_BYTES_MIN: usize = 32;
/// Number of blobs that must contain a segment for its two copies to save space.
const SHARED_BY_MIN: u32 = 3;
/// A dictionary must cover at least one in this many bytes of its group.
const COVERAGE_DIVISOR: usize = 4;
/// Length of the encoding byte and the dictionary's location.
const HEADER_BYTES: usize = 1 + 3 * 4;

/// The location of a dictionary in a config bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DictionaryRef {
    /// The byte ranges of its two identical records.
    pub copies: [Range<u64>; 2],
    pub(crate) dek: DekId,
}

/// A decrypted dictionary. It applies only to the bundle that it was read from.
pub struct Dictionary {
    pub(crate) location: DictionaryRef,
    zstd: Decompressor<'static>,
}

impl Dictionary {
    pub(crate) fn new(location: DictionaryRef, content: &[u8]) -> Option<Self> {
        Some(Self { location, zstd: Decompressor::with_dictionary(content).ok()? })
    }

    /// Returns `None` if the frame is invalid or its plaintext exceeds `limit` bytes.
    pub(crate) fn decompress(&mut self, frame: &[u8], limit: usize) -> Option<Zeroizing<Vec<u8>>> {
        encoding::decompress(&mut self.zstd, frame, limit)
    }
}

fn segments(mut text: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let comma = text.get(SEGMENT_BYTES_MIN..).and_then(|rest| memchr::memchr(b',', rest));
        let length = comma.map_or(text.len(), |at| SEGMENT_BYTES_MIN + at + 1);
        text.split_off(..length).filter(|segment| !segment.is_empty())
    })
}

/// Returns the segments that several plaintexts share, or `None` if they share too little.
///
/// zstd's own trainer also selects text that only one sample has, such as a password in a
/// ConfigMap, which would then affect the lengths of other records.
pub(crate) fn build(plaintexts: &[&[u8]]) -> Option<Zeroizing<Vec<u8>>> {
    let mut occurrences: HashMap<&[u8], Occurrences> = HashMap::new();
    // zstd treats a dictionary as raw content unless it starts with a magic number.
    let mut shared: Vec<&[u8]> = vec![b"{"];
    let mut length = 1;
    for (index, plaintext) in plaintexts.iter().enumerate() {
        for segment in segments(plaintext) {
            let seen = occurrences.entry(segment).or_default();
            seen.bytes += segment.len();
            if seen.last_blob.replace(index) != Some(index) {
                seen.blobs += 1;
                if seen.blobs == SHARED_BY_MIN && length + segment.len() <= MAX_BYTES {
                    length += segment.len();
                    shared.push(segment);
                }
            }
        }
    }
    let covered: usize = shared[1..].iter().map(|segment| occurrences[segment].bytes).sum();
    let total: usize = plaintexts.iter().map(|plaintext| plaintext.len()).sum();
    (covered * COVERAGE_DIVISOR > total).then(|| Zeroizing::new(shared.concat()))
}

/// How often a segment occurs in a group.
#[derive(Default)]
struct Occurrences {
    blobs: u32,
    last_blob: Option<usize>,
    bytes: usize,
}

/// Encodes the plaintexts of a group whose dictionary takes `record_len` bytes when encrypted.
/// Returns `None` if the group is too large.
pub(crate) fn encode(
    dictionary: &[u8],
    record_len: usize,
    plaintexts: &[&[u8]],
) -> Option<Vec<Zeroizing<Vec<u8>>>> {
    let mut zstd = Compressor::with_dictionary(LEVEL, dictionary).ok()?;
    let longest = plaintexts.iter().map(|plaintext| plaintext.len()).max()?;
    let mut frame =
        Zeroizing::new(vec![0; zstd::compress_bound(longest).min(crate::MAX_BLOB_BYTES)]);
    let mut encoded = Vec::with_capacity(plaintexts.len());
    for plaintext in plaintexts {
        let length = zstd.compress_to_buffer(plaintext, &mut frame[..]).ok()?;
        encoded.push(Zeroizing::new([&[WITH_DICTIONARY; HEADER_BYTES], &frame[..length]].concat()));
    }
    let stored_len = |encoded: &[u8]| PREFIX_BYTES + encoded.len() + TAG_BYTES;
    let (mut back, mut forward) = (record_len, encoded.iter().map(|blob| stored_len(blob)).sum());
    for blob in &mut encoded {
        for (field, value) in blob[1..].chunks_mut(4).zip([back, forward, record_len]) {
            field.copy_from_slice(&u32::try_from(value).ok()?.to_le_bytes());
        }
        back += stored_len(blob);
        forward -= stored_len(blob);
    }
    Some(encoded)
}

/// Splits a decrypted record into the location of its dictionary and its zstd frame. Returns
/// `None` if it has another encoding or is invalid.
pub(crate) fn parse<'a>(encoded: &'a [u8], blob: &BlobRef) -> Option<(DictionaryRef, &'a [u8])> {
    let mut rest = encoded.strip_prefix(&[WITH_DICTIONARY])?;
    let mut field = || Some(u64::from(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?)));
    let (back, forward, length) = (field()?, field()?, field()?);
    let copy = |start: u64| Some(start..start.checked_add(length)?);
    let copies = [copy(blob.offset.checked_sub(back)?)?, copy(blob.offset.checked_add(forward)?)?];
    (1..=u64::from(MAX_ENCRYPTED_BYTES))
        .contains(&length)
        .then_some((DictionaryRef { copies, dek: blob.dek }, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dictionary_omits_text_that_few_blobs_contain() {
        let common = r#"{"apiVersion":"v1","kind":"ConfigMap","#;
        let private = r#""password":"correct horse battery staple","#;
        let (with, without) = ([common, private, private].concat(), common.as_bytes());
        let dictionary = build(&[with.as_bytes(), with.as_bytes(), without, without]).unwrap();
        assert_eq!(*dictionary, ["{", common].concat().as_bytes());
        assert!(build(&[without, without]).is_none());
        assert!(build(&[without, without, without, &[7; 1000]]).is_none());
    }
}
