//! Writes export files atomically: write to `.partial`, fsync, read back and verify, then rename. A
//! file with the final name is therefore always complete.

use std::fs::File;
use std::io::{BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto::atomic_file::{self, TempPath};
use proto::env::Env;
use proto_types::{BundleId, BundleKind, LogTime};
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;

use super::{
    DESCRIPTION_NAME, ExportDescription, ExportError, ExportKind, FORMAT, SUMS_NAME, VERSION,
    bundle_name, reader,
};
use crate::progress::{Phase, Progress, ProgressEvent};
use crate::store::{BackupInfo, ChannelReader, ReadAhead, SharedStore};

/// Number of chunks buffered between the store and the file: about 4 MiB.
const CHUNKS_MAX: usize = 1;

/// Summary of a written export.
#[derive(Debug, Clone)]
pub struct ExportReport {
    pub path: PathBuf,
    /// File size in bytes.
    pub bytes: u64,
    /// Number of bundles.
    pub bundles: u64,
}

/// Writes a backup to a single file and verifies it.
///
/// Fails if the file already exists or a bundle is unreadable or invalid. The partial file is
/// removed on failure.
#[proto::boxed]
pub async fn write_export(
    store: &SharedStore,
    out: &Path,
    env: &Env,
    progress: Arc<dyn Progress>,
) -> Result<ExportReport, ExportError> {
    let mut info = store.backup().clone();
    // Write the keys and manifests first, so that a truncated file still has them.
    info.bundles.sort_by_key(|entry| entry.kind == BundleKind::Config.as_str());
    let bundles = info.bundles.clone();
    let mut reads = ReadAhead::of_bundles(store, env, &bundles);
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let inner = ChannelReader::new(receiver, env.clone());
    let out = out.to_owned();
    let total = info.bundles.iter().map(|entry| entry.bytes).sum();
    let writing = env.blocking("write an export", move || {
        let mut writer = ExportWriter::create(&out, ExportKind::Backup, &info)?;
        let mut source = ExportProgressReader { inner, done: 0, total, progress };
        for entry in &info.bundles {
            writer.add(entry.id, entry.bytes, &mut source)?;
        }
        writer.finish()
    });
    let (pumped, written) = futures::join!(reads.pump(&bundles, sender), writing);
    let written = written?;
    if let Err(error) = pumped {
        // This error explains why the writer saw a short bundle. If the file was finished anyway,
        // it is complete and verified.
        return written.or(Err(error.into()));
    }
    written
}

struct ExportProgressReader<R> {
    inner: R,
    done: u64,
    total: u64,
    progress: Arc<dyn Progress>,
}

impl<R: Read> Read for ExportProgressReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let len = self.inner.read(buffer)?;
        self.done += len as u64;
        self.progress.on(ProgressEvent {
            bytes_done: self.done,
            bytes_total: self.total,
            ..ProgressEvent::begin(Phase::Exporting)
        });
        Ok(len)
    }
}

/// A reader of bundle bytes.
type BundleSource<'a> = &'a mut dyn Read;

/// Writes an export file. If dropped before it is finished, it removes the partial file.
pub(crate) struct ExportWriter {
    out: PathBuf,
    partial: TempPath,
    tar: Option<tar::Builder<BufWriter<File>>>,
    sums: String,
    written: LogTime,
    bundles: u64,
}

impl ExportWriter {
    pub(crate) fn create(
        out: &Path,
        kind: ExportKind,
        info: &BackupInfo,
    ) -> Result<Self, ExportError> {
        if std::fs::symlink_metadata(out).is_ok() {
            return Err(ExportError::Exists { path: out.to_owned() });
        }
        let (file, partial) = atomic_file::begin_large(out).map_err(|source| ExportError::Io {
            what: "create",
            path: out.to_owned(),
            source,
        })?;
        let mut writer = Self {
            out: out.to_owned(),
            partial,
            tar: Some(tar::Builder::new(BufWriter::with_capacity(1 << 20, file))),
            sums: String::new(),
            written: info.committed_ms,
            bundles: 0,
        };
        let description = ExportDescription {
            format: FORMAT.to_owned(),
            version: VERSION,
            kind,
            backup: info.clone(),
        };
        let mut text = serde_json::to_vec_pretty(&description)
            .map_err(|error| writer.io("write")(error.into()))?;
        text.push(b'\n');
        let digest = Sha256::digest(&text);
        writer.append(DESCRIPTION_NAME, text.len() as u64, &mut &text[..])?;
        writer.sums = format!("{}  {DESCRIPTION_NAME}\n", hex::encode(digest));
        Ok(writer)
    }

    /// Appends a bundle of exactly `bytes` bytes.
    pub(crate) fn add(
        &mut self,
        id: BundleId,
        bytes: u64,
        source: BundleSource<'_>,
    ) -> Result<(), ExportError> {
        let name = bundle_name(id);
        self.append(&name, bytes, source)?;
        self.sums.push_str(&format!("{id}  {name}\n"));
        self.bundles += 1;
        Ok(())
    }

    /// Writes the checksums, then syncs, verifies and renames the file.
    pub(crate) fn finish(mut self) -> Result<ExportReport, ExportError> {
        let sums = std::mem::take(&mut self.sums);
        self.append(SUMS_NAME, sums.len() as u64, &mut sums.as_bytes())?;
        let tar = self.tar.take().expect("taken here only");
        tar.into_inner()
            .and_then(|mut buffer| buffer.flush().map(|()| buffer))
            .and_then(|buffer| buffer.into_inner().map_err(Into::into))
            .and_then(|file| atomic_file::sync(&file))
            .map_err(self.io("write"))?;
        let contents = reader::ExportIndex::read(&self.partial)?;
        contents.verify()?;
        atomic_file::publish(&self.partial, &self.out).map_err(self.io("rename"))?;
        let (path, bundles) = (self.out.clone(), self.bundles);
        Ok(ExportReport { path, bytes: contents.file_bytes(), bundles })
    }

    fn append(
        &mut self,
        name: &str,
        bytes: u64,
        source: BundleSource<'_>,
    ) -> Result<(), ExportError> {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(bytes);
        header.set_mode(0o600);
        header.set_mtime(self.written.as_millis() / 1000);
        let mut limited = source.take(bytes);
        let tar = self.tar.as_mut().expect("taken by finish only");
        let appended = tar.append_data(&mut header, name, &mut limited);
        let missing = limited.limit();
        appended.map_err(self.io("write"))?;
        if missing > 0 {
            return Err(ExportError::Damaged {
                path: self.partial.to_path_buf(),
                entry: name.to_owned(),
                what: "is truncated",
            });
        }
        Ok(())
    }

    fn io(&self, what: &'static str) -> impl FnOnce(std::io::Error) -> ExportError + use<> {
        let path = self.partial.to_path_buf();
        move |source| ExportError::Io { what, path, source }
    }
}
