//! Reads and verifies a snapshot file offline: hashes every byte, decodes the state and requires
//! the leader confirmation.

use std::collections::BTreeSet;
use std::io::{self, BufReader, Read};
use std::thread::JoinHandle;

use coordinator_core::{AuditHead, BundleLocation, State, codec};
use proto_types::{BundleId, Level, Sha256};
use serde::{Deserialize, Serialize};

use super::audit::{SEGMENT_BYTES_MAX, SnapshotAuditSummary, SnapshotAuditVerifier};
use super::container::pipe::{CHUNK_BYTES, pipe};
use super::container::unpack::ZstdFrameReader;
use super::{
    AUDIT, BUNDLES, ChecksumList, FORMAT, META, SEAL, STATE, SUMS, SnapshotFileError,
    SnapshotFileMeta, SnapshotFileSeal, VERSION, VERSION_WITH_ALL_BUNDLES, VERSION_WITHOUT_AUDIT,
};

/// Maximum size of `meta.json` and `seal.json`.
pub(super) const TEXT_BYTES_MAX: u64 = 64 << 10;

/// A snapshot that passed verification.
#[derive(Debug)]
pub struct SnapshotInspection {
    /// Summary of the contents.
    pub summary: SnapshotFileSummary,
    /// The replicated state.
    pub state: State,
}

/// Summary of a verified snapshot.
#[derive(Debug)]
pub struct SnapshotFileSummary {
    /// The snapshot's metadata.
    pub meta: SnapshotFileMeta,
    /// Proof that the leader kept its leadership until the end.
    pub seal: SnapshotFileSeal,
    /// Object counts for the state.
    pub counts: SnapshotRowCounts,
    /// Length of the encoded state in bytes.
    pub state_bytes: u64,
    /// SHA-256 of the encoded state.
    pub state_sha256: [u8; 32],
    /// Number of bundles in the file.
    pub bundles: u64,
    /// Total size of the bundles in bytes.
    pub bundle_bytes: u64,
    /// Number of bundles that backups need but that no coordinator had. Those backups cannot be
    /// restored unless the bundles are found elsewhere.
    pub absent_bundles: u64,
    /// Number of bundles that the coordinators had, but that neither the file nor a bucket keeps.
    pub omitted_bundles: u64,
    /// Summary of the verified audit log.
    pub audit: SnapshotAuditSummary,
    /// Size of the audit log's closed segments in bytes. The rest of the log is in the state.
    pub audit_bytes: u64,
}

/// Number of rows in the state, by kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SnapshotRowCounts {
    /// Workload clusters.
    pub clusters: u64,
    /// Backups.
    pub points: u64,
    /// Bundles that backups need.
    pub bundles: u64,
    /// Uploads in progress.
    pub uploads: u64,
    /// Reads in progress.
    pub reads: u64,
    /// Open findings.
    pub findings: u64,
    /// Coordinators added or removed since the fleet was initialized.
    pub nodes: u64,
}

impl SnapshotRowCounts {
    pub(super) fn of(state: &State) -> Self {
        Self {
            clusters: state.clusters().count() as u64,
            points: state.clusters().map(|c| state.backups(&c.id).count() as u64).sum(),
            bundles: state.bundles().count() as u64,
            uploads: state.uploads().count() as u64,
            reads: state.reads().count() as u64,
            findings: state.findings().count() as u64,
            nodes: state.nodes().count() as u64,
        }
    }
}

pub(super) fn unreadable(error: io::Error) -> SnapshotFileError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => SnapshotFileError::CutShort,
        // An error without an OS error code comes from the decompressor.
        _ if error.raw_os_error().is_none() => {
            damaged("the archive", format!("cannot be decompressed ({error})"))
        }
        _ => SnapshotFileError::Io { what: "read", source: error },
    }
}

pub(super) fn damaged(entry: &str, what: impl Into<String>) -> SnapshotFileError {
    SnapshotFileError::Damaged { entry: entry.to_owned(), what: what.into() }
}

/// Reads and verifies a whole snapshot file, returning the first problem as an error.
pub fn inspect(file: impl Read) -> Result<SnapshotInspection, SnapshotFileError> {
    inspect_with_checksums(file, |_| {})
}

/// Like [`inspect`], but calls `on_checksum` with each entry's `SHA256SUMS` line after the entry
/// is read.
pub(super) fn inspect_with_checksums(
    file: impl Read,
    mut on_checksum: impl FnMut(&str),
) -> Result<SnapshotInspection, SnapshotFileError> {
    let wrong_format = |what: &str| SnapshotFileError::NotASnapshot { what: what.to_owned() };
    let unpacked =
        ZstdFrameReader::new(BufReader::with_capacity(CHUNK_BYTES, file)).map_err(unreadable)?;
    let mut archive = tar::Archive::new(unpacked);
    let mut check = SnapshotFileVerifier::default();
    // Raw mode disables tar extensions such as long names and sparse files, which snapshots never
    // use.
    for entry in archive.entries().map_err(unreadable)?.raw(true) {
        let mut entry = entry.map_err(|error| match (error.kind(), check.meta.is_some()) {
            (io::ErrorKind::UnexpectedEof, _) => SnapshotFileError::CutShort,
            (_, false) => wrong_format("it cannot be decompressed"),
            (_, true) => damaged("the archive", error.to_string()),
        })?;
        let name = entry.path().ok().and_then(|path| path.to_str().map(str::to_owned));
        let name = name.ok_or_else(|| wrong_format("an entry has no readable name"))?;
        if entry.header().entry_type() != tar::EntryType::Regular {
            return Err(damaged(&name.escape_debug().to_string(), "is not a regular file"));
        }
        let (bytes, previous_len) = (entry.size(), check.sums.text().len());
        check.entry(&name, bytes, &mut entry)?;
        if check.sums.text().len() > previous_len {
            on_checksum(&check.sums.text()[previous_len..]);
        }
    }
    // The decoder verifies the last frame's checksum only when it is read to the end.
    require_end(archive.into_inner())?;
    check.finish()
}

/// Checks that only zeros follow the archive, so that two concatenated snapshots are not mistaken
/// for one.
fn require_end(mut rest: impl Read) -> Result<(), SnapshotFileError> {
    let mut piece = vec![0; CHUNK_BYTES];
    loop {
        match rest.read(&mut piece).map_err(unreadable)? {
            0 => return Ok(()),
            length if piece[..length].iter().any(|byte| *byte != 0) => {
                return Err(damaged(
                    "the archive",
                    "has trailing data (two snapshots may be concatenated)",
                ));
            }
            _ => {}
        }
    }
}

/// An entry of a snapshot that passed [`inspect`]: the state or a bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotFileEntry {
    /// The encoded state.
    State,
    /// A bundle in its stored form.
    Bundle(BundleId),
}

/// Calls `each` with the length and content of the state and of every bundle, in file order, and
/// stops at its first error. The consumer must verify the content, which is identified by its
/// SHA-256.
pub fn entries<E: From<SnapshotFileError>>(
    file: impl Read,
    mut each: impl FnMut(SnapshotFileEntry, u64, &mut dyn Read) -> Result<(), E>,
) -> Result<(), E> {
    let unpacked = zstd::Decoder::new(file).map_err(unreadable)?;
    let mut archive = tar::Archive::new(unpacked);
    for entry in archive.entries().map_err(unreadable)?.raw(true) {
        let mut entry = entry.map_err(unreadable)?;
        let name = entry.path().ok().and_then(|path| path.to_str().map(str::to_owned));
        let bundle = |name: &str| name.strip_prefix(BUNDLES).and_then(|id| id.parse().ok());
        let (kind, bytes) = match name.as_deref() {
            Some(STATE) => (SnapshotFileEntry::State, entry.size()),
            Some(name) => match bundle(name) {
                Some(id) => (SnapshotFileEntry::Bundle(id), entry.size()),
                None => continue,
            },
            None => continue,
        };
        each(kind, bytes, &mut entry)?;
    }
    Ok(())
}

/// The thread that decodes the state while the rest of the file is decompressed and hashed. It
/// returns the state and the number of trailing bytes.
type StateDecodeThread = JoinHandle<Result<(State, u64), codec::DecodeError>>;

#[derive(Default)]
struct SnapshotFileVerifier {
    meta: Option<SnapshotFileMeta>,
    /// Length and SHA-256 of the encoded state.
    encoded: Option<(u64, [u8; 32])>,
    decoding: Option<StateDecodeThread>,
    state: Option<State>,
    follow: Option<SnapshotAuditVerifier>,
    bundles: BTreeSet<BundleId>,
    bundle_bytes: u64,
    audit_bytes: u64,
    sums: ChecksumList,
    sums_seen: bool,
    seal: Option<SnapshotFileSeal>,
}

impl SnapshotFileVerifier {
    fn entry(
        &mut self,
        name: &str,
        bytes: u64,
        entry: &mut dyn Read,
    ) -> Result<(), SnapshotFileError> {
        if self.seal.is_some() {
            return Err(damaged(name, "comes after the final leader confirmation"));
        }
        match name {
            META if self.meta.is_none() => {
                let text = self.hashed_text(name, entry, TEXT_BYTES_MAX)?;
                self.meta = Some(read_meta(&text)?);
                Ok(())
            }
            _ if self.meta.is_none() => Err(SnapshotFileError::NotASnapshot {
                what: format!("it begins with {name:?} instead of {META}"),
            }),
            STATE if self.encoded.is_none() => self.state(bytes, entry),
            SUMS if !self.sums_seen => self.check_sums(entry),
            SEAL if self.sums_seen => {
                let text = text(name, entry, TEXT_BYTES_MAX)?;
                let seal = serde_json::from_slice(&text)
                    .map_err(|error| damaged(SEAL, format!("cannot be read: {error}")))?;
                self.seal = Some(seal);
                Ok(())
            }
            _ if self.sums_seen => Err(damaged(name, "is not covered by the checksums")),
            _ if name.starts_with(AUDIT) => self.audit(name, entry),
            _ => self.bundle(name, bytes, entry),
        }
    }

    fn hashed_text(
        &mut self,
        name: &str,
        entry: &mut dyn Read,
        limit: u64,
    ) -> Result<Vec<u8>, SnapshotFileError> {
        let text = text(name, entry, limit)?;
        self.sums.add(name, &Sha256::digest(&text));
        Ok(text)
    }

    fn state(&mut self, bytes: u64, entry: &mut dyn Read) -> Result<(), SnapshotFileError> {
        super::require_restorable(bytes)?;
        let (pieces, mut arriving) = pipe();
        self.decoding = Some(std::thread::spawn(move || {
            let state = codec::read_known_state(&mut arriving);
            // Drain the pipe even if decoding failed, so that the sender can send everything.
            let rest = io::copy(&mut arriving, &mut io::sink()).unwrap_or_default();
            state.map(|state| (state, rest))
        }));
        let mut hash = Sha256::new();
        loop {
            let mut piece = Vec::with_capacity(CHUNK_BYTES);
            let length = entry.take(CHUNK_BYTES as u64).read_to_end(&mut piece);
            if length.map_err(unreadable)? == 0 {
                break;
            }
            hash.update(&piece);
            // A panic in the thread is detected when it is joined.
            let _ = pieces.send(piece);
        }
        let sha256: [u8; 32] = hash.finalize();
        self.sums.add(STATE, &sha256);
        self.encoded = Some((bytes, sha256));
        self.follow = self.meta.as_ref().map(|meta| SnapshotAuditVerifier::new(meta.fleet));
        Ok(())
    }

    /// Joins the decoding thread and stores the state. Returns the decode error if the state needs
    /// a newer version.
    fn join_decoder(&mut self) -> Result<Option<codec::DecodeError>, SnapshotFileError> {
        let Some(decoding) = self.decoding.take() else { return Ok(None) };
        let decoded = decoding.join().map_err(|_| damaged(STATE, "is too large to read"))?;
        let (state, rest) = match decoded {
            Ok(decoded) => decoded,
            // Damage can cause the same error. The checksums distinguish the two cases.
            Err(error) if error.code() == proto_types::Code::UnsupportedVersion => {
                return Ok(Some(error));
            }
            Err(error) => return Err(damaged(STATE, format!("cannot be read: {error}"))),
        };
        if rest > 0 {
            return Err(damaged(STATE, "has trailing data"));
        }
        self.state = Some(state);
        Ok(None)
    }

    fn audit(&mut self, name: &str, entry: &mut dyn Read) -> Result<(), SnapshotFileError> {
        let bytes = self.hashed_text(name, entry, SEGMENT_BYTES_MAX)?;
        self.audit_bytes += bytes.len() as u64;
        let follow = self.follow.as_mut().filter(|_| self.bundles.is_empty());
        let follow = follow.ok_or_else(|| damaged(name, "is an unexpected entry"))?;
        follow.segment(name, &bytes, AuditHead::skip_entry)
    }

    fn bundle(
        &mut self,
        name: &str,
        bytes: u64,
        entry: &mut dyn Read,
    ) -> Result<(), SnapshotFileError> {
        let id: BundleId = name
            .strip_prefix(BUNDLES)
            .and_then(|id| id.parse().ok())
            .ok_or_else(|| damaged(name, "is an unexpected entry"))?;
        let mut hashing = Sha256Reader::new(entry);
        io::copy(&mut hashing, &mut io::sink()).map_err(unreadable)?;
        let found = hashing.finalize();
        self.sums.add(name, &found);
        if found[..] != id.as_bytes()[..] {
            return Err(damaged(name, "does not match the checksum in its name"));
        }
        if !self.bundles.insert(id) {
            return Err(damaged(name, "appears twice"));
        }
        self.bundle_bytes += bytes;
        Ok(())
    }

    fn check_sums(&mut self, entry: &mut dyn Read) -> Result<(), SnapshotFileError> {
        // Decode first, because a decode error is more informative than a checksum mismatch.
        let unknown = self.join_decoder()?;
        let limit = self.sums.text().len() as u64;
        if text(SUMS, entry, limit)? != self.sums.text().as_bytes() {
            return Err(damaged(SUMS, "does not match the preceding entries"));
        }
        if let Some(unknown) = unknown {
            return Err(SnapshotFileError::Newer(unknown));
        }
        self.sums_seen = true;
        Ok(())
    }

    fn finish(self) -> Result<SnapshotInspection, SnapshotFileError> {
        let meta = self.meta.ok_or(SnapshotFileError::CutShort)?;
        let Some(seal) = self.seal else {
            return Err(if self.sums_seen {
                SnapshotFileError::Unsealed
            } else {
                SnapshotFileError::CutShort
            });
        };
        let (state, (state_bytes, state_sha256)) =
            self.state.zip(self.encoded).ok_or_else(|| damaged(STATE, "is missing"))?;
        if seal.sums_sha256 != self.sums.sha256() {
            return Err(damaged(SEAL, "confirms different checksums"));
        }
        let same_leader = seal.leader == meta.leader && seal.term == meta.term;
        if !same_leader || seal.sealed_index <= meta.index || meta.index < meta.confirmed_index {
            return Err(damaged(SEAL, "does not match the leader and log position in meta.json"));
        }
        if state.fleet().map(|fleet| fleet.id) != Some(meta.fleet) {
            return Err(damaged(STATE, "belongs to a different fleet than meta.json specifies"));
        }
        let (mut absent_bundles, mut omitted_bundles, mut missing) = (0, 0, 0);
        for (_, row) in state.bundles().filter(|(id, _)| !self.bundles.contains(id)) {
            if row.has_no_copy() {
                absent_bundles += 1;
            } else if row.object.is_none() || state.location().to != BundleLocation::Bucket {
                omitted_bundles += 1;
            }
            // Before version 4, no bundle could be omitted.
            if !row.has_no_copy() || meta.version <= VERSION_WITH_ALL_BUNDLES {
                missing += 1;
            }
        }
        if meta.includes_bundles && missing > 0 {
            return Err(damaged("bundles", format!("are incomplete: backups need {missing} more")));
        }
        let follow = self.follow.ok_or_else(|| damaged(STATE, "is missing"))?;
        let audit = follow.finish(&state)?;
        let summary = SnapshotFileSummary {
            audit,
            audit_bytes: self.audit_bytes,
            counts: SnapshotRowCounts::of(&state),
            bundles: self.bundles.len() as u64,
            bundle_bytes: self.bundle_bytes,
            absent_bundles,
            omitted_bundles,
            meta,
            seal,
            state_bytes,
            state_sha256,
        };
        Ok(SnapshotInspection { summary, state })
    }
}

/// The fields of `meta.json` that are needed to identify the format and version.
#[derive(Deserialize)]
struct MetaVersionHeader {
    format: String,
    version: u32,
    level: Option<u16>,
}

pub(super) fn read_meta(text: &[u8]) -> Result<SnapshotFileMeta, SnapshotFileError> {
    let wrong_format =
        |what: &str| SnapshotFileError::NotASnapshot { what: format!("its {META} {what}") };
    let head: MetaVersionHeader =
        serde_json::from_slice(text).map_err(|_| wrong_format("cannot be read"))?;
    if head.format != FORMAT {
        return Err(wrong_format("describes a different format"));
    }
    if !(VERSION_WITHOUT_AUDIT..=VERSION).contains(&head.version) {
        return Err(SnapshotFileError::Version { found: head.version });
    }
    // Checked before the state is decoded: a newer level may change what existing rows mean.
    if let Some(found) = head.level.filter(|level| *level > Level::NEWEST.get()) {
        return Err(SnapshotFileError::Level { found });
    }
    serde_json::from_slice(text).map_err(|error| damaged(META, format!("cannot be read: {error}")))
}

fn text(name: &str, entry: &mut dyn Read, limit: u64) -> Result<Vec<u8>, SnapshotFileError> {
    let mut text = Vec::new();
    entry.take(limit + 1).read_to_end(&mut text).map_err(unreadable)?;
    if text.len() as u64 > limit { Err(damaged(name, "is too long")) } else { Ok(text) }
}

/// A reader that computes the SHA-256 of the data read.
pub struct Sha256Reader<R> {
    inner: R,
    hash: Sha256,
}

impl<R: Read> Sha256Reader<R> {
    pub fn new(inner: R) -> Self {
        Self { inner, hash: Sha256::new() }
    }

    /// Returns the SHA-256 of all data read.
    pub fn finalize(self) -> [u8; 32] {
        self.hash.finalize()
    }
}

impl<R: Read> Read for Sha256Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.inner.read(buffer)?;
        self.hash.update(&buffer[..len]);
        Ok(len)
    }
}
