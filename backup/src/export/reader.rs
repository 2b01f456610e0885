//! Reads export files. The whole file is verified before any of it is used.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bundle::BundleExpectation;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use proto::env::{BoxFuture, Env};
use proto::input_file;
use proto_types::{BundleId, Code, check_cluster_name};
use sha2::{Digest, Sha256};

use super::salvage::{self, ExportDamage};
use super::{
    BLOCK_BYTES, DESCRIPTION_NAME, END_BYTES, ExportDescription, ExportError, ExportKind, FORMAT,
    SUMS_NAME, VERSION, bundle_name,
};
use crate::store::{BackupInfo, BackupStore, RecencyClaim, StoreError};

/// Maximum size of `point.json` and `SHA256SUMS`, enough for tens of thousands of bundles.
pub(super) const TEXT_BYTES_MAX: u64 = 16 << 20;
const CHUNK_BYTES: u64 = 1 << 20;

#[derive(Debug, Clone, Copy)]
pub(super) struct TarEntryRange {
    pub(super) offset: u64,
    pub(super) bytes: u64,
}

/// An open export file and the locations of its entries.
pub(super) struct ExportIndex {
    path: PathBuf,
    file: File,
    file_bytes: u64,
    description: ExportDescription,
    backup: TarEntryRange,
    sums: TarEntryRange,
    bundles: BTreeMap<BundleId, TarEntryRange>,
}

impl ExportIndex {
    /// Creates the index of a damaged file from the computed entry locations.
    pub(super) fn located(
        path: &Path,
        file: File,
        file_bytes: u64,
        description: ExportDescription,
        backup: TarEntryRange,
        bundles: BTreeMap<BundleId, TarEntryRange>,
    ) -> Self {
        let sums = TarEntryRange { offset: file_bytes, bytes: 0 };
        Self { path: path.to_owned(), file, file_bytes, description, backup, sums, bundles }
    }

    pub(super) const fn file(&self) -> &File {
        &self.file
    }

    pub(super) const fn bundles(&self) -> &BTreeMap<BundleId, TarEntryRange> {
        &self.bundles
    }

    pub(super) const fn backup(&self) -> &BackupInfo {
        &self.description.backup
    }

    /// Locates the entries without reading the bundles.
    pub(super) fn read(path: &Path) -> Result<Self, ExportError> {
        let io = |what| move |source| ExportError::Io { what, path: path.to_owned(), source };
        let file = input_file::open_regular(path).map_err(io("open"))?;
        let file_bytes = file.metadata().map_err(io("read"))?.len();
        // Check the version first, because a newer format may have any layout.
        require_supported_version(path, &file, file_bytes)?;
        let places = TarEntryRanges::find(path, &file, file_bytes)?;
        let text = read_text(path, &file, DESCRIPTION_NAME, places.backup)?;
        let wrong_format = |what| ExportError::NotAnExport { path: path.to_owned(), what };
        let head: ExportFormatHeader = serde_json::from_slice(&text)
            .map_err(|_| wrong_format("its point.json has an unknown format"))?;
        if head.format != FORMAT {
            return Err(wrong_format("its point.json has an unknown format"));
        }
        let damaged = |what| ExportError::Damaged {
            path: path.to_owned(),
            entry: DESCRIPTION_NAME.to_owned(),
            what,
        };
        if head.version != VERSION {
            return Err(damaged("has an incorrect version number"));
        }
        let description: ExportDescription =
            serde_json::from_slice(&text).map_err(|_| damaged("cannot be read"))?;
        // The name is unsigned and becomes part of file names.
        check_cluster_name(&description.backup.cluster_name)
            .map_err(|_| damaged("has an invalid cluster name"))?;
        let TarEntryRanges { backup, sums, bundles } = places;
        Ok(Self { path: path.to_owned(), file, file_bytes, description, backup, sums, bundles })
    }

    /// Verifies the checksums, names and signatures of all entries.
    pub(super) fn verify(&self) -> Result<(), ExportError> {
        self.verify_sums()?;
        let info = &self.description.backup;
        for (id, place) in &self.bundles {
            let section =
                FileRangeReader { file: &self.file, offset: place.offset, left: place.bytes };
            let failed = |source| ExportError::Bundle {
                path: self.path.clone(),
                id: *id,
                source: Box::new(source),
            };
            // The name is the hash, so this also verifies the checksum. Ownership is checked only
            // for intact bundles.
            let reader = io::BufReader::with_capacity(1 << 20, section);
            let expect = BundleExpectation::anything().with_id(*id);
            let verified = match bundle::verify_file(reader, &expect) {
                Err(error) if error.code() == Code::UnsupportedVersion && !self.is_intact(*id) => {
                    return Err(self.damaged(&bundle_name(*id), "does not match its checksum"));
                }
                verified => verified.map_err(failed)?,
            };
            BundleExpectation::of(info.fleet, info.cluster)
                .check(&verified.header)
                .map_err(failed)?;
        }
        Ok(())
    }

    /// Returns whether a bundle's hash matches its name, regardless of its format.
    pub(super) fn is_intact(&self, id: BundleId) -> bool {
        let Some(place) = self.bundles.get(&id) else { return false };
        let mut section =
            FileRangeReader { file: &self.file, offset: place.offset, left: place.bytes };
        let (mut hash, mut piece) = (Sha256::new(), vec![0; 64 << 10]);
        while let Ok(length @ 1..) = section.read(&mut piece) {
            hash.update(&piece[..length]);
        }
        hash.finalize()[..] == id.as_bytes()[..]
    }

    /// Checks that the description, entry names and checksums agree. This runs first, so that a
    /// damaged description is not mistaken for another cluster's.
    fn verify_sums(&self) -> Result<(), ExportError> {
        let text = read_text(&self.path, &self.file, DESCRIPTION_NAME, self.backup)?;
        let mut expected = format!("{}  {DESCRIPTION_NAME}\n", hex::encode(Sha256::digest(&text)));
        let listed = &self.description.backup.bundles;
        for entry in listed {
            let name = bundle_name(entry.id);
            match self.bundles.get(&entry.id) {
                None => return Err(self.damaged(&name, "is missing")),
                Some(place) if place.bytes != entry.bytes => {
                    return Err(self.damaged(&name, "does not have the size listed in point.json"));
                }
                Some(_) => expected.push_str(&format!("{}  {name}\n", entry.id)),
            }
        }
        if self.bundles.len() != listed.len() {
            return Err(self.damaged("bundles", "contains files that point.json does not list"));
        }
        let sums = read_text(&self.path, &self.file, SUMS_NAME, self.sums)?;
        if sums != expected.as_bytes() {
            return Err(self.damaged(SUMS_NAME, "does not match the archive's contents"));
        }
        Ok(())
    }

    pub(super) const fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    fn damaged(&self, entry: &str, what: &'static str) -> ExportError {
        ExportError::Damaged { path: self.path.clone(), entry: entry.to_owned(), what }
    }
}

/// The fields that `point.json` has in every format version.
#[derive(serde::Deserialize)]
struct ExportFormatHeader {
    format: String,
    version: u32,
}

/// Rejects a file whose first entry declares a newer version, unless the checksum shows that the
/// entry is damaged.
pub(super) fn require_supported_version(
    path: &Path,
    file: &File,
    file_bytes: u64,
) -> Result<(), ExportError> {
    let header = salvage::read_range(file, 0, BLOCK_BYTES);
    let header = header.first_chunk::<{ BLOCK_BYTES as usize }>();
    let bytes = header.and_then(|header| tar::Header::from_byte_slice(header).entry_size().ok());
    let text = salvage::read_range(file, BLOCK_BYTES, bytes.unwrap_or(0).min(TEXT_BYTES_MAX));
    let head = serde_json::from_slice::<ExportFormatHeader>(&text).ok();
    let Some(head) = head.filter(|head| head.format == FORMAT && head.version > VERSION) else {
        return Ok(());
    };
    let sum = salvage::sum_of_description(file, file_bytes);
    match sum.is_none_or(|sum| sum[..] == Sha256::digest(&text)[..]) {
        true => Err(ExportError::Version { path: path.to_owned(), found: head.version }),
        false => Ok(()),
    }
}

/// Rejection reason for an unrelated file.
const FOREIGN: &str = "it does not begin with point.json";
/// Magic bytes of compression formats that may have been applied in transit, with advice for each.
const COMPRESSION_MAGIC: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "it is compressed with gzip; decompress it with gunzip"),
    (
        b"\x28\xb5\x2f\xfd",
        "it is compressed with zstd; unless it is a coordinator snapshot, decompress it with unzstd",
    ),
    (b"\xfd7zXZ", "it is compressed with xz; decompress it with unxz"),
    (b"BZh", "it is compressed with bzip2; decompress it with bunzip2"),
    (b"PK\x03\x04", "it is a zip archive; extract it with unzip"),
];

/// Returns why a file is not an export, or `None` if it starts with the name `point.json` or a
/// truncated form of it.
pub(super) fn non_export_reason(file: &File) -> Option<&'static str> {
    let mut name = [0; DESCRIPTION_NAME.len()];
    let read = file.read_at(&mut name, 0).unwrap_or(0);
    match &name[..read] {
        [] => Some("it is empty"),
        begin if DESCRIPTION_NAME.as_bytes().starts_with(begin) => None,
        begin => {
            let packed = COMPRESSION_MAGIC
                .iter()
                .find(|(mark, _)| begin.starts_with(mark))
                .map(|(_, what)| *what);
            Some(packed.unwrap_or(FOREIGN))
        }
    }
}

struct TarEntryRanges {
    backup: TarEntryRange,
    sums: TarEntryRange,
    bundles: BTreeMap<BundleId, TarEntryRange>,
}

impl TarEntryRanges {
    fn find(path: &Path, file: &File, file_bytes: u64) -> Result<Self, ExportError> {
        let cut = || ExportError::CutShort { path: path.to_owned(), bytes: file_bytes };
        let wrong_format = |what| ExportError::NotAnExport { path: path.to_owned(), what };
        let damaged = |entry: &str, what| ExportError::Damaged {
            path: path.to_owned(),
            entry: entry.to_owned(),
            what,
        };
        if let Some(what) = non_export_reason(file) {
            return Err(wrong_format(what));
        }
        if file_bytes < BLOCK_BYTES {
            return Err(cut());
        }
        let mut backup = None;
        let mut sums = None;
        let mut bundles = BTreeMap::new();
        let mut end = 0;
        let mut archive = tar::Archive::new(file);
        let entries =
            archive.entries_with_seek().map_err(|_| wrong_format("it is not a tar archive"))?;
        for entry in entries {
            // An invalid header means damage, and a missing one means truncation.
            let entry = entry.map_err(|_| match backup {
                None => wrong_format("it is not a tar archive"),
                Some(_) if file_bytes < end + BLOCK_BYTES => cut(),
                Some(_) => damaged("a header", "cannot be read"),
            })?;
            let name = entry.path_bytes().into_owned();
            let name = String::from_utf8_lossy(&name).into_owned();
            let place = TarEntryRange { offset: entry.raw_file_position(), bytes: entry.size() };
            end = place.offset.saturating_add(place.bytes.next_multiple_of(BLOCK_BYTES));
            if end > file_bytes {
                return Err(cut());
            }
            if backup.is_none() && name != DESCRIPTION_NAME {
                return Err(wrong_format(FOREIGN));
            }
            if sums.is_some() {
                return Err(damaged(&name, "comes after the checksum file"));
            }
            if name == DESCRIPTION_NAME && backup.is_none() {
                backup = Some(place);
            } else if name == SUMS_NAME {
                sums = Some(place);
            } else if let Some(id) = name.strip_prefix("bundles/").and_then(|id| id.parse().ok()) {
                if bundles.insert(id, place).is_some() {
                    return Err(damaged(&name, "appears twice"));
                }
            } else {
                return Err(damaged(&name, "is not expected in an export"));
            }
        }
        let backup = backup.ok_or_else(|| wrong_format("it is an empty tar archive"))?;
        let sums = sums.ok_or_else(cut)?;
        if file_bytes < end + END_BYTES {
            return Err(cut());
        }
        let mut zeros = [0; END_BYTES as usize];
        file.read_exact_at(&mut zeros, end).map_err(|_| cut())?;
        if file_bytes > end + END_BYTES || zeros.iter().any(|byte| *byte != 0) {
            return Err(damaged("its end", "is not a valid end-of-archive marker"));
        }
        Ok(Self { backup, sums, bundles })
    }
}

fn read_text(
    path: &Path,
    file: &File,
    name: &str,
    place: TarEntryRange,
) -> Result<Vec<u8>, ExportError> {
    if place.bytes > TEXT_BYTES_MAX {
        return Err(ExportError::Damaged {
            path: path.to_owned(),
            entry: name.to_owned(),
            what: "is too long",
        });
    }
    let mut text = vec![0; usize::try_from(place.bytes).unwrap_or_default()];
    file.read_exact_at(&mut text, place.offset).map_err(|source| ExportError::Io {
        what: "read",
        path: path.to_owned(),
        source,
    })?;
    Ok(text)
}

/// Reads a byte range of a file.
pub(super) struct FileRangeReader<'a> {
    pub(super) file: &'a File,
    pub(super) offset: u64,
    pub(super) left: u64,
}

impl Read for FileRangeReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let want = usize::try_from(self.left).map_or(buffer.len(), |left| left.min(buffer.len()));
        let len = self.file.read_at(&mut buffer[..want], self.offset)?;
        self.offset += len as u64;
        self.left -= len as u64;
        Ok(len)
    }
}

/// A backup stored in an export file.
pub struct ExportBackupStore {
    contents: Arc<ExportIndex>,
    damage: Arc<ExportDamage>,
    env: Env,
}

impl ExportBackupStore {
    /// Reads the description of an export without verifying it.
    pub fn peek(path: &Path) -> Option<BackupInfo> {
        let mut archive = tar::Archive::new(proto::input_file::open_regular(path).ok()?);
        let text = archive.entries().ok()?.next()?.ok()?.take(TEXT_BYTES_MAX);
        let description = serde_json::from_reader(std::io::BufReader::new(text)).ok();
        description.map(|description: ExportDescription| description.backup)
    }

    /// Opens an export file and verifies its checksums, names, hashes and signatures.
    ///
    /// Fails if the file is truncated, damaged, not an export, from a newer version, or has another
    /// cluster's bundles.
    #[proto::boxed]
    pub async fn open(path: &Path, env: &Env) -> Result<Self, ExportError> {
        let path = path.to_owned();
        let contents = env
            .blocking("verify an export", move || {
                let contents = ExportIndex::read(&path)?;
                contents.verify()?;
                Ok::<_, ExportError>(contents)
            })
            .await??;
        Ok(Self { contents: Arc::new(contents), damage: Arc::default(), env: env.clone() })
    }

    /// Opens the intact parts of a damaged or truncated file. Only verified data is trusted, and
    /// the store reports which bundles are damaged.
    ///
    /// Fails if the description, a manifest or the keys are damaged.
    #[proto::boxed]
    pub async fn open_partial(path: &Path, env: &Env) -> Result<Self, ExportError> {
        let path = path.to_owned();
        let salvaged = env.blocking("salvage a damaged export", move || salvage::salvage(&path));
        let (contents, damage) = salvaged.await??;
        Ok(Self { contents: Arc::new(contents), damage: Arc::new(damage), env: env.clone() })
    }

    /// Returns whether the file is a backup or a safety file.
    pub fn kind(&self) -> ExportKind {
        self.contents.description.kind
    }
}

impl BackupStore for ExportBackupStore {
    fn backup(&self) -> &BackupInfo {
        &self.contents.description.backup
    }

    fn offered_as(&self) -> RecencyClaim {
        // A file has no knowledge of later backups, so it does not claim to be the newest.
        RecencyClaim::Exactly
    }

    fn is_safety_file(&self) -> bool {
        self.kind() == ExportKind::Safety
    }

    fn read(
        &self,
        bundle: BundleId,
        offset: u64,
        length: u64,
    ) -> BoxStream<'_, Result<Bytes, StoreError>> {
        if let Some(bytes) = self.damage.repaired.get(&bundle) {
            let place = |at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(bytes.len());
            let end = if length == 0 { bytes.len() } else { place(offset.saturating_add(length)) };
            let stretch = bytes.slice(place(offset).min(end)..end);
            return stream::once(async move { Ok(stretch) }).boxed();
        }
        let Some(place) = self.contents.bundles.get(&bundle).copied() else {
            return stream::once(async move { Err(StoreError::NotListed(bundle)) }).boxed();
        };
        let end = match length {
            0 => place.bytes,
            length => offset.saturating_add(length).min(place.bytes),
        };
        stream::try_unfold(offset, move |at| async move {
            if at >= end {
                return Ok(None);
            }
            let want = (end - at).min(CHUNK_BYTES);
            let contents = self.contents.clone();
            let chunk = self
                .env
                .blocking("read an export", move || {
                    let mut chunk = vec![0; usize::try_from(want).unwrap_or_default()];
                    contents.file.read_exact_at(&mut chunk, place.offset + at).map_err(
                        |source| {
                            let path = contents.path.clone();
                            ExportError::Io { what: "read", path, source }
                        },
                    )?;
                    Ok::<_, ExportError>(chunk)
                })
                .await
                .map_err(ExportError::from)??;
            Ok(Some((Bytes::from(chunk), at + want)))
        })
        .boxed()
    }

    fn damaged(&self) -> &BTreeSet<BundleId> {
        &self.damage.bundles
    }

    fn report_damaged(&self, _bundle: BundleId) -> BoxFuture<'_, ()> {
        // There is no other copy.
        Box::pin(std::future::ready(()))
    }
}
