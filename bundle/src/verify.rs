//! Verifies bundle files without keys: the lead, trailer, signature, body hash and record bounds.
//! Verification is streaming, and its memory use is bounded regardless of the input. Nothing is
//! decrypted.

use std::io::{Read, Seek, SeekFrom};

use proto_types::{
    BundleFormat, BundleId, BundleKind, HeaderError, LEAD_BYTES, MAX_TRAILER_BYTES, Sha256,
    SignedHeader,
};

use crate::OpenError;
use crate::identity::{BundleExpectation, BundleOrigin, bad_field};
use crate::record::{MAX_ENCRYPTED_BYTES, MIN_ENCRYPTED_BYTES, NONCE_BYTES};

/// A file whose contents, header and signature are consistent and meet the reader's expectations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedBundle {
    /// SHA-256 of the whole file.
    pub id: BundleId,
    /// The signed header.
    pub header: SignedHeader,
    /// Length of the whole file.
    pub bytes: u64,
    /// Whether it was signed by the pinned key.
    pub origin: BundleOrigin,
}

/// Reads a whole file and runs every check that needs no key (invariant B3).
///
/// Returns the first error, in this order: not a bundle, truncation, header, expectation, body
/// hash, records.
pub fn verify_file(
    mut reader: impl Read,
    expect: &BundleExpectation,
) -> Result<VerifiedBundle, OpenError> {
    let mut chunk = vec![0; 64 * 1024];
    let mut tail: Vec<u8> = Vec::with_capacity(chunk.len() + MAX_TRAILER_BYTES);
    let mut scan = BodyScanner::default();
    let mut file_bytes = 0_u64;
    loop {
        let len = match reader.read(&mut chunk) {
            Ok(0) => break,
            Ok(len) => len,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(OpenError::Read(error)),
        };
        file_bytes += len as u64;
        tail.extend_from_slice(&chunk[..len]);
        // Bytes beyond the maximum trailer length from the end belong to the body.
        let body = tail.len().saturating_sub(MAX_TRAILER_BYTES);
        scan.feed(&tail[..body])?;
        tail.drain(..body);
    }
    scan.finish(&tail, file_bytes, expect)
}

/// Like [`verify_file`], for a file in memory.
pub fn verify_bytes(file: &[u8], expect: &BundleExpectation) -> Result<VerifiedBundle, OpenError> {
    let mut scan = BodyScanner::default();
    let body = file.len().saturating_sub(MAX_TRAILER_BYTES);
    scan.feed(&file[..body])?;
    scan.finish(&file[body..], file.len() as u64, expect)
}

/// Reads and checks only the lead and trailer of a file. Does not verify the body or compute the
/// ID.
pub fn read_header<F: Read + Seek>(
    file: &mut F,
    expect: &BundleExpectation,
) -> Result<(SignedHeader, BundleOrigin), OpenError> {
    let file_bytes = file.seek(SeekFrom::End(0)).map_err(OpenError::Read)?;
    let tail_bytes = file_bytes.min(MAX_TRAILER_BYTES as u64);
    let mut tail = Vec::with_capacity(MAX_TRAILER_BYTES);
    file.seek(SeekFrom::Start(file_bytes - tail_bytes)).map_err(OpenError::Read)?;
    file.by_ref().take(tail_bytes).read_to_end(&mut tail).map_err(OpenError::Read)?;
    let mut lead = Vec::with_capacity(LEAD_BYTES);
    file.seek(SeekFrom::Start(0)).map_err(OpenError::Read)?;
    file.by_ref().take(LEAD_BYTES as u64).read_to_end(&mut lead).map_err(OpenError::Read)?;
    let lead = BundleKind::from_lead(&lead)?;
    let signed = read_trailer(&tail, file_bytes, lead)?;
    let origin = expect.check(&signed)?;
    Ok((signed, origin))
}

/// Splits a verified body into its records.
pub(crate) fn records<'a>(file: &'a [u8], header: &SignedHeader) -> Vec<&'a [u8]> {
    let header = header.header();
    let mut rest = usize::try_from(header.body_bytes)
        .ok()
        .and_then(|end| file.get(LEAD_BYTES..end))
        .unwrap_or_default();
    let mut records = Vec::new();
    while let Some((len, _)) = rest.split_first_chunk::<4>() {
        let len = 4 + after_length(header.kind, u32::from_le_bytes(*len));
        let Some((record, next)) =
            usize::try_from(len).ok().and_then(|len| rest.split_at_checked(len))
        else {
            break;
        };
        records.push(record);
        rest = next;
    }
    records
}

/// Returns the number of bytes in a record after its length field.
fn after_length(kind: BundleKind, len: u32) -> u64 {
    match kind {
        BundleKind::Wraps => u64::from(len),
        BundleKind::Config | BundleKind::Key | BundleKind::Manifest => {
            NONCE_BYTES as u64 + u64::from(len)
        }
    }
}

fn read_trailer(
    tail: &[u8],
    file_bytes: u64,
    (kind, format): (BundleKind, BundleFormat),
) -> Result<SignedHeader, OpenError> {
    let signed = SignedHeader::from_tail(tail, file_bytes).map_err(|error| match error {
        // The lead is valid, so this is a truncated bundle.
        HeaderError::NotABundle { .. } | HeaderError::Truncated { .. } => {
            OpenError::CutShort { bytes: file_bytes }
        }
        other => OpenError::Header(other),
    })?;
    if signed.header().kind != kind {
        return Err(bad_field("kind"));
    }
    if signed.header().format != format {
        return Err(bad_field("format_version"));
    }
    Ok(signed)
}

/// Scans a body incrementally: hashes it, parses its lead, and checks that the records cover it
/// exactly.
#[derive(Default)]
struct BodyScanner {
    hash: Sha256,
    /// Bytes read so far of the lead or the current record's length field.
    field: Vec<u8>,
    lead: Option<(BundleKind, BundleFormat)>,
    /// Remaining bytes of the current record.
    skip: u64,
    records: u32,
    /// Index of the first record with an invalid length. It is reported only after the hash check,
    /// because a hash mismatch is more informative.
    broken: Option<u32>,
}

impl BodyScanner {
    fn feed(&mut self, mut bytes: &[u8]) -> Result<(), OpenError> {
        self.hash.update(bytes);
        while !bytes.is_empty() && self.broken.is_none() {
            if self.skip > 0 {
                let len = usize::try_from(self.skip).map_or(bytes.len(), |s| s.min(bytes.len()));
                bytes = &bytes[len..];
                self.skip -= len as u64;
                continue;
            }
            let wanted = if self.lead.is_none() { LEAD_BYTES } else { 4 };
            let len = (wanted - self.field.len()).min(bytes.len());
            self.field.extend_from_slice(&bytes[..len]);
            bytes = &bytes[len..];
            if self.field.len() == wanted {
                self.take_field()?;
                self.field.clear();
            }
        }
        Ok(())
    }

    fn take_field(&mut self) -> Result<(), OpenError> {
        let Some((kind, format)) = self.lead else {
            self.lead = Some(BundleKind::from_lead(&self.field)?);
            return Ok(());
        };
        let Some(len) = self.field.first_chunk::<4>().map(|len| u32::from_le_bytes(*len)) else {
            return Ok(());
        };
        let limits = match kind {
            BundleKind::Wraps => 1..=max_wrap_bytes(format),
            BundleKind::Config | BundleKind::Key | BundleKind::Manifest => {
                MIN_ENCRYPTED_BYTES..=MAX_ENCRYPTED_BYTES
            }
        };
        if limits.contains(&len) && self.records < u32::MAX {
            self.skip = after_length(kind, len);
            self.records += 1;
        } else {
            self.broken = Some(self.records);
        }
        Ok(())
    }

    /// Completes the verification. `tail` holds the rest of the body and the trailer.
    fn finish(
        mut self,
        tail: &[u8],
        file_bytes: u64,
        expect: &BundleExpectation,
    ) -> Result<VerifiedBundle, OpenError> {
        // In a short file, part or all of the lead is still in the tail.
        let lead = match self.lead {
            Some(lead) => lead,
            None => BundleKind::from_lead(&[&self.field[..], tail].concat())?,
        };
        let signed = read_trailer(tail, file_bytes, lead).map_err(|error| {
            let mut hash = self.hash.clone();
            hash.update(tail);
            let found = BundleId::from_bytes(hash.finalize());
            // Damage to the header must not be mistaken for a newer format.
            let is_newer = error.code() == proto_types::Code::UnsupportedVersion;
            let expected = expect.id.filter(|id| is_newer && *id != found);
            expected.map_or(error, |expected| OpenError::WrongId { expected, found })
        })?;
        let origin = expect.check(&signed)?;
        let body = usize::try_from(signed.trailer_bytes())
            .ok()
            .and_then(|trailer| tail.len().checked_sub(trailer))
            .ok_or(OpenError::CutShort { bytes: file_bytes })?;
        self.feed(&tail[..body])?;
        let body_sha256: [u8; 32] = self.hash.clone().finalize();
        if body_sha256 != signed.header().body_sha256 {
            return Err(HeaderError::BodyMismatch.into());
        }
        if let Some(index) = self.broken {
            return Err(OpenError::Record { index });
        }
        if self.skip > 0 || !self.field.is_empty() {
            return Err(OpenError::Record { index: self.records.saturating_sub(1) });
        }
        let expected = signed.header().blob_count;
        if self.records != expected {
            return Err(OpenError::RecordCount { expected, found: self.records });
        }
        self.hash.update(&tail[body..]);
        let id = BundleId::from_bytes(self.hash.finalize());
        match expect.id {
            Some(expected) if expected != id => Err(OpenError::WrongId { expected, found: id }),
            _ => Ok(VerifiedBundle { id, header: signed, bytes: file_bytes, origin }),
        }
    }
}

/// Returns the maximum length of a record in a wrapped keys file, excluding its length field.
fn max_wrap_bytes(format: BundleFormat) -> u32 {
    if format < BundleFormat::V4 { 1024 } else { 4 << 20 }
}
