//! Salvages a damaged or truncated export. Computes where each entry should be, finds the intact
//! bundles, and repairs single-byte errors in small bundles by using their hash.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufReader;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bundle::BundleExpectation;
use bytes::Bytes;
use proto::input_file;
use proto_types::{BundleId, Code, check_cluster_name};
use sha2::{Digest, Sha256};

use super::reader::{
    ExportIndex, FileRangeReader, TEXT_BYTES_MAX, TarEntryRange, non_export_reason,
    require_supported_version,
};
use super::{
    BLOCK_BYTES, DESCRIPTION_NAME, ExportDescription, ExportError, FORMAT, SUMS_NAME, VERSION,
    bundle_name,
};

/// Maximum size searched for a flipped bit, which takes a few seconds of hashing.
const BIT_BYTES_MAX: usize = 32 << 10;
/// Maximum size searched for an arbitrary wrong byte.
const BYTE_BYTES_MAX: usize = 4 << 10;

/// The damage found in an export.
#[derive(Default)]
pub(super) struct ExportDamage {
    /// Bundles that are corrupt.
    pub(super) bundles: BTreeSet<BundleId>,
    /// Bundles that were repaired, with their corrected bytes.
    pub(super) repaired: BTreeMap<BundleId, Bytes>,
}

/// Finds all intact bundles in an export.
///
/// Fails if the description, a manifest or the keys are damaged, because the rest is unusable
/// without them.
pub(super) fn salvage(path: &Path) -> Result<(ExportIndex, ExportDamage), ExportError> {
    let io = |what| move |source| ExportError::Io { what, path: path.to_owned(), source };
    let file = input_file::open_regular(path).map_err(io("open"))?;
    let file_bytes = file.metadata().map_err(io("read"))?.len();
    require_supported_version(path, &file, file_bytes)?;
    let text = read_range(&file, BLOCK_BYTES, TEXT_BYTES_MAX.min(file_bytes));
    let (description, text_bytes) =
        parse_description(&file, file_bytes, text).ok_or_else(|| {
            if let Some(what) = non_export_reason(&file) {
                return ExportError::NotAnExport { path: path.to_owned(), what };
            }
            let (path, what) =
                (path.to_owned(), "is corrupt, and no item can be located without it");
            ExportError::Damaged { path, entry: DESCRIPTION_NAME.to_owned(), what }
        })?;
    // Compute the offsets from the order in which the bundles were written.
    let mut bundles = BTreeMap::new();
    let mut at = BLOCK_BYTES.saturating_add(text_bytes.next_multiple_of(BLOCK_BYTES));
    for entry in &description.backup.bundles {
        let offset = at.saturating_add(BLOCK_BYTES);
        let bytes = entry.bytes.min(file_bytes.saturating_sub(offset));
        bundles.insert(entry.id, TarEntryRange { offset, bytes });
        at = offset
            .saturating_add(entry.bytes.checked_next_multiple_of(BLOCK_BYTES).unwrap_or(u64::MAX));
    }
    let backup = TarEntryRange { offset: BLOCK_BYTES, bytes: text_bytes };
    let contents = ExportIndex::located(path, file, file_bytes, description, backup, bundles);
    let mut damage = ExportDamage::default();
    for (id, place) in contents.bundles() {
        let section =
            FileRangeReader { file: contents.file(), offset: place.offset, left: place.bytes };
        let expect = BundleExpectation::anything().with_id(*id);
        match bundle::verify_file(BufReader::with_capacity(1 << 20, section), &expect) {
            Ok(_) => continue,
            Err(source) if source.code() == Code::UnsupportedVersion && contents.is_intact(*id) => {
                return Err(ExportError::Bundle {
                    path: path.to_owned(),
                    id: *id,
                    source: source.into(),
                });
            }
            Err(_) => {}
        }
        let mut bytes = match place.bytes {
            small if small <= BIT_BYTES_MAX as u64 => {
                read_range(contents.file(), place.offset, small)
            }
            _ => Vec::new(),
        };
        if repair_single_byte(&mut bytes, id.as_bytes()) {
            damage.repaired.insert(*id, bytes.into());
        } else {
            damage.bundles.insert(*id);
        }
    }
    let info = contents.backup();
    let opens = [Some(info.wraps), Some(info.key_bundle), Some(info.manifest), info.base];
    if let Some(id) = opens.into_iter().flatten().find(|id| damage.bundles.contains(id)) {
        let what = "is corrupt, and no item can be decrypted without it";
        return Err(ExportError::Damaged { path: path.to_owned(), entry: bundle_name(id), what });
    }
    Ok((contents, damage))
}

/// Reads as much of a byte range as is readable.
pub(super) fn read_range(file: &File, offset: u64, bytes: u64) -> Vec<u8> {
    let mut found = vec![0; usize::try_from(bytes).unwrap_or_default()];
    let mut length = 0;
    while length < found.len() {
        match file.read_at(&mut found[length..], offset + length as u64) {
            Ok(0) | Err(_) => break,
            Ok(more) => length += more,
        }
    }
    found.truncate(length);
    found
}

/// Parses the description at the start of `text` and returns it with its length. It is unsigned, so
/// it is checked against its checksum here and against the signed bundles later.
fn parse_description(
    file: &File,
    file_bytes: u64,
    mut text: Vec<u8>,
) -> Option<(ExportDescription, u64)> {
    let read = |text: &[u8]| {
        let mut values =
            serde_json::Deserializer::from_slice(text).into_iter::<ExportDescription>();
        let description = values.next()?.ok()?;
        let is_ours = description.format == FORMAT
            && description.version == VERSION
            && check_cluster_name(&description.backup.cluster_name).is_ok();
        // The length includes the trailing newline.
        is_ours.then_some((description, values.byte_offset() as u64 + 1))
    };
    let sum = sum_of_description(file, file_bytes);
    let found = read(&text);
    let digest = |bytes: u64| {
        let bytes = usize::try_from(bytes).ok()?;
        text.get(..bytes).map(|text| <[u8; 32]>::from(Sha256::digest(text)))
    };
    match (&found, sum) {
        (Some(_), None) => return found,
        (Some((_, bytes)), Some(sum)) if digest(*bytes) == Some(sum) => return found,
        _ => {}
    }
    // The tar header gives the length even if the text cannot be parsed.
    let header = read_range(file, 0, BLOCK_BYTES);
    let header = header.first_chunk::<{ BLOCK_BYTES as usize }>()?;
    let bytes = tar::Header::from_byte_slice(header).entry_size().ok()?;
    text.truncate(usize::try_from(bytes).ok()?);
    if repair_single_byte(&mut text, &sum?) { read(&text) } else { None }
}

/// Finds the description's checksum near the end of the file.
pub(super) fn sum_of_description(file: &File, file_bytes: u64) -> Option<[u8; 32]> {
    let from = file_bytes.saturating_sub(TEXT_BYTES_MAX);
    let end = read_range(file, from, file_bytes - from);
    let line = format!("  {DESCRIPTION_NAME}\n");
    let at = end.windows(line.len()).rposition(|bytes| bytes == line.as_bytes())?;
    let mut sum = [0; 32];
    hex::decode_to_slice(end.get(at.checked_sub(64)?..at)?, &mut sum).ok()?;
    // The line must be the first in the checksum entry.
    let header = at.checked_sub(64 + BLOCK_BYTES as usize)?;
    end[header..].starts_with(SUMS_NAME.as_bytes()).then_some(sum)
}

/// Repairs a single wrong byte in data whose SHA-256 is known. Returns whether it succeeded.
fn repair_single_byte(bytes: &mut [u8], sha256: &[u8; 32]) -> bool {
    if bytes.len() > BIT_BYTES_MAX {
        return false;
    }
    let is_short = bytes.len() <= BYTE_BYTES_MAX;
    let mut before = Sha256::new();
    for at in 0..bytes.len() {
        let was = bytes[at];
        let changes = (1..=u8::MAX).filter(|change| is_short || change.is_power_of_two());
        for change in changes {
            let mut hash = before.clone();
            hash.update([was ^ change]);
            hash.update(&bytes[at + 1..]);
            if hash.finalize()[..] == sha256[..] {
                bytes[at] = was ^ change;
                return true;
            }
        }
        before.update([was]);
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_byte_is_repaired_but_two_are_not() {
        let good: Vec<u8> = (0..=u8::MAX).cycle().take(700).collect();
        let sha256 = Sha256::digest(&good).into();
        for at in [0, 350, 699] {
            let mut bad = good.clone();
            bad[at] = bad[at].wrapping_add(77);
            assert!(repair_single_byte(&mut bad, &sha256) && bad == good, "byte {at}");
        }
        let mut bad = good.clone();
        (bad[3], bad[600]) = (0, 0);
        assert!(!repair_single_byte(&mut bad, &sha256));
        let mut long = good.repeat(12);
        let sha256 = Sha256::digest(&long).into();
        long[100] ^= 0x10;
        assert!(repair_single_byte(&mut long, &sha256), "a flipped bit, in a longer one");
    }
}
