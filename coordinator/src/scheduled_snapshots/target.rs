//! Writes scheduled snapshots to a directory or bucket. A snapshot counts as saved only after it is
//! read back.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use proto::ApiError;
use proto::atomic_file::{self, TempPath};
use proto::v1::snapshot_part::Part;
use proto_types::{Code, FleetId, LogTime};
use storage::bucket::{Bucket, BucketError, READ_ONLY_ADVICE};

use super::plan;
use crate::errors::error_chain;
use coordinator_config::SnapshotsConfig;
use coordinator_snapshot::{
    HEADER_FILE_BYTES, META, Sha256Reader, SnapshotFileError, SnapshotFileMeta, SnapshotHeader,
    VerifyingSnapshotWriter, WrittenSnapshot, reopen_from_disk,
};

const PARTIAL: &str = ".partial";
/// Maximum size of `meta.json`.
const META_BYTES_MAX: u64 = 64 << 10;

/// A destination for snapshots.
#[derive(Debug)]
pub(super) enum ScheduledSnapshotTarget {
    Directory(PathBuf),
    Bucket(Bucket),
}

/// A snapshot that was read back and verified.
#[derive(Debug)]
pub(super) struct SavedScheduledSnapshot {
    pub(super) name: String,
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) bytes: u64,
    pub(super) sha256: [u8; 32],
}

pub(super) fn io_error<'a>(
    action: &'a str,
    path: &'a Path,
) -> impl FnOnce(io::Error) -> ApiError + 'a {
    move |error| {
        let code = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Code::NoSpace,
            _ => Code::LocalIo,
        };
        let mut text = format!("cannot {action} {}: {error}", path.display());
        if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
            text = format!("{text}; {READ_ONLY_ADVICE}");
        }
        ApiError::new(code, text)
    }
}

fn bucket_error(error: BucketError) -> ApiError {
    ApiError::new(error.code(), format!("{}; check the [snapshots] section", error_chain(&error)))
        .with_metadata(proto::detail::CONFIG_SECTION, "snapshots")
}

fn file_error(error: SnapshotFileError) -> ApiError {
    ApiError::new(error.code(), error_chain(&error))
}

impl ScheduledSnapshotTarget {
    pub(super) fn open(config: &SnapshotsConfig) -> Result<Self, ApiError> {
        match config.to.url.strip_prefix("file://") {
            Some(path) if !config.is_in_bucket() => Ok(Self::Directory(PathBuf::from(path))),
            _ => config.open().map(Self::Bucket),
        }
    }

    /// Rejects a snapshot that could be too large for this destination. Sends no request.
    pub(super) fn require_fitting(&self, bytes_max: u64) -> Result<(), ApiError> {
        let Self::Bucket(bucket) = self else { return Ok(()) };
        bucket.check_object_size("a snapshot", bytes_max).map_err(|error| {
            let text = format!("{error}; set include_bundles = false, or save to a directory");
            ApiError::new(error.code(), text)
        })
    }

    /// Writes a snapshot's parts under its final name and reads it back. An invalid snapshot is
    /// deleted. This call blocks.
    pub(super) fn save(
        &self,
        due: LogTime,
        bytes_max: u64,
        mut parts: SnapshotParts,
    ) -> Result<SavedScheduledSnapshot, ApiError> {
        let (meta, meta_bytes) = read_meta(&mut parts)?;
        let name = plan::name(meta.index, meta.term, due);
        let begun = SnapshotPartStream { meta_bytes, parts };
        let (bytes, sha256) = match self {
            Self::Directory(directory) => save_to_directory(directory, &name, meta.fleet, begun),
            Self::Bucket(bucket) => {
                // Without a listing, `snapshot fetch` could not find it and old snapshots are never pruned.
                bucket.check_listable().map_err(bucket_error)?;
                save_to_bucket(bucket, &name, bytes_max, begun)
            }
        }?;
        Ok(SavedScheduledSnapshot { name, index: meta.index, term: meta.term, bytes, sha256 })
    }

    /// Lists the names of all files at the destination.
    pub(super) fn names(&self) -> Result<Vec<String>, ApiError> {
        match self {
            Self::Directory(directory) => {
                let entries = fs::read_dir(directory).map_err(io_error("list", directory))?;
                let mut names = Vec::new();
                for entry in entries {
                    let entry = entry.map_err(io_error("list", directory))?;
                    names.extend(entry.file_name().into_string());
                }
                Ok(names)
            }
            Self::Bucket(bucket) => {
                let listed = bucket.list("").map_err(bucket_error)?;
                Ok(listed.into_iter().map(|object| object.name).collect())
            }
        }
    }

    /// Lists the scheduled snapshots of all fleets, newest first. The header of a damaged or
    /// archived file is `None`.
    pub(super) fn snapshots(
        &self,
        now: LogTime,
    ) -> Result<Vec<(String, Option<SnapshotHeader>)>, ApiError> {
        let names = self.names()?;
        let sorted = plan::newest_first(&names, now).into_iter();
        Ok(sorted.map(|(_, name)| (name.clone(), self.header(name))).collect())
    }

    pub(super) fn header(&self, name: &str) -> Option<SnapshotHeader> {
        match self {
            Self::Directory(directory) => read_header(&directory.join(name)),
            Self::Bucket(bucket) => {
                let start = bucket.read_range(name, 0, HEADER_FILE_BYTES).ok()?;
                SnapshotHeader::peek(&start[..])
            }
        }
    }

    /// Returns the size of the file with this name, if it exists.
    pub(super) fn size(&self, name: &str) -> Result<Option<u64>, ApiError> {
        match self {
            Self::Directory(directory) => {
                let path = directory.join(name);
                match fs::metadata(&path) {
                    Ok(found) => Ok(Some(found.len())),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                    Err(error) => Err(io_error("inspect", &path)(error)),
                }
            }
            Self::Bucket(bucket) => bucket.size(name).map_err(bucket_error),
        }
    }

    /// Returns whether all coordinators share this destination.
    pub(super) const fn is_shared(&self) -> bool {
        matches!(self, Self::Bucket(_))
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), ApiError> {
        match self {
            Self::Directory(directory) => {
                let path = directory.join(name);
                fs::remove_file(&path).map_err(io_error("remove", &path))
            }
            Self::Bucket(bucket) => bucket.delete(name).map_err(bucket_error),
        }
    }
}

/// The parts of a snapshot. Fetching the next one blocks.
pub(super) type SnapshotParts = Box<dyn Iterator<Item = Part>>;

/// A snapshot stream whose `meta.json` has already been read.
struct SnapshotPartStream {
    meta_bytes: Vec<u8>,
    parts: SnapshotParts,
}

fn truncated_error() -> ApiError {
    ApiError::new(Code::Unavailable, "the snapshot is truncated because the leader lost leadership")
}

fn malformed_error(what: &str) -> ApiError {
    ApiError::new(Code::Internal, format!("the snapshot {what}"))
}

/// Reads the first entry, which determines the snapshot's name.
fn read_meta(parts: &mut SnapshotParts) -> Result<(SnapshotFileMeta, Vec<u8>), ApiError> {
    let bytes = match parts.next() {
        Some(Part::Entry(entry)) if entry.name == META && entry.bytes <= META_BYTES_MAX => {
            entry.bytes
        }
        Some(_) => return Err(malformed_error("does not begin with its meta.json")),
        None => return Err(truncated_error()),
    };
    let mut text = Vec::new();
    while (text.len() as u64) < bytes {
        match parts.next() {
            Some(Part::Data(data)) => text.extend_from_slice(&data),
            Some(_) => {
                return Err(malformed_error("has another entry before the end of its meta.json"));
            }
            None => return Err(truncated_error()),
        }
    }
    let meta =
        serde_json::from_slice(&text).map_err(|error| malformed_error(&error.to_string()))?;
    Ok((meta, text))
}

/// Writes all parts and validates them as `snapshot inspect` does. Nothing is synced.
fn write<W: Write>(out: W, begun: SnapshotPartStream) -> Result<(W, WrittenSnapshot), ApiError> {
    let mut writer = VerifyingSnapshotWriter::new(out).map_err(file_error)?;
    writer.entry(META, begun.meta_bytes.len() as u64).map_err(file_error)?;
    writer.data(&begun.meta_bytes).map_err(file_error)?;
    for part in begun.parts {
        match part {
            Part::Entry(entry) => writer.entry(&entry.name, entry.bytes).map_err(file_error)?,
            Part::Data(data) => writer.data(&data).map_err(file_error)?,
            Part::Seal(seal) => return writer.finish(&seal.into()).map_err(file_error),
            Part::LeaderAddress(_) => return Err(malformed_error("was not taken by this leader")),
        }
    }
    Err(truncated_error())
}

fn read_header(path: &Path) -> Option<SnapshotHeader> {
    SnapshotHeader::peek(proto::input_file::open_regular(path).ok()?)
}

fn save_to_directory(
    directory: &Path,
    name: &str,
    fleet: FleetId,
    begun: SnapshotPartStream,
) -> Result<(u64, [u8; 32]), ApiError> {
    remove_leftovers(directory, fleet)?;
    let partial = directory.join(format!("{name}.{fleet}{PARTIAL}"));
    let partial = TempPath::try_from_path(partial).map_err(io_error("write", directory))?;
    let (found, path) = (write_file(&partial, begun)?, directory.join(name));
    partial.persist_noclobber(&path).map_err(io::Error::from).map_err(io_error("name", &path))?;
    atomic_file::sync_parent(&path).map_err(io_error("sync", directory))?;
    Ok(found)
}

fn write_file(path: &Path, begun: SnapshotPartStream) -> Result<(u64, [u8; 32]), ApiError> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let file = file.map_err(io_error("write", path))?;
    let (file, written) = write(file, begun)?;
    file.sync_all().map_err(io_error("sync", path))?;
    let synced = reopen_from_disk(file, path).map_err(io_error("read back", path))?;
    let mut synced = Sha256Reader::new(synced);
    written.read_back(&mut synced).map_err(file_error)?;
    let verification = written.wait_for_verification().map_err(file_error)?;
    Ok((verification.bytes, synced.finalize()))
}

/// Deletes this fleet's partial files, left by a crashed leader. A deposed leader that is still writing then
/// fails, which is harmless because the new leader saves the snapshot.
fn remove_leftovers(directory: &Path, fleet: FleetId) -> Result<(), ApiError> {
    for entry in fs::read_dir(directory).map_err(io_error("list", directory))? {
        let entry = entry.map_err(io_error("list", directory))?;
        let name = entry.file_name();
        let Some(whole) = name.to_str().and_then(|name| name.strip_suffix(PARTIAL)) else {
            continue;
        };
        let path = entry.path();
        let is_ours = match whole.strip_suffix(&format!(".{fleet}")) {
            Some(whole) => plan::is_snapshot_name(whole),
            // Releases up to 0.2.0 do not put the fleet's ID in the name.
            None => {
                plan::is_snapshot_name(whole)
                    && read_header(&path).is_some_and(|header| header.fleet == fleet)
            }
        };
        if is_ours {
            fs::remove_file(&path).map_err(io_error("remove", &path))?;
        }
    }
    Ok(())
}

fn save_to_bucket(
    bucket: &Bucket,
    name: &str,
    bytes_max: u64,
    begun: SnapshotPartStream,
) -> Result<(u64, [u8; 32]), ApiError> {
    if bucket.size(name).map_err(bucket_error)?.is_some() {
        return Err(ApiError::new(
            Code::AlreadyExists,
            format!(
                "cannot save the scheduled snapshot: an object named {name} already exists in \
                 {bucket}, and this leader did not write it"
            ),
        ));
    }
    // The object becomes visible only after its last byte is written.
    let (out, written) = write(bucket.writer(name, bytes_max).map_err(bucket_error)?, begun)?;
    let verification = written.wait_for_verification().map_err(file_error)?;
    out.finish().map_err(bucket_error)?;
    let mut existing = Sha256Reader::new(bucket.reader(name));
    let found = verification.read_back(&mut existing).map_err(file_error);
    if found.is_err()
        && let Err(error) = bucket.delete(name)
    {
        tracing::warn!(%error, "cannot remove an invalid snapshot");
    }
    found.map(|()| (verification.bytes, existing.finalize()))
}

#[cfg(test)]
#[path = "target_tests.rs"]
mod tests;
