//! Reads and writes audit log files. The input is either an export in JSON Lines format or a
//! coordinator snapshot. The hash chain is recomputed while reading, and the first mismatch is an
//! error.
//!
//! ```text
//! {"format":"strongroom audit export","version":1,"fleet_id":…,"fleet":…,"head":{"number":…,"hash":…}}
//! {"number":1,…,"hash":…}      one line per entry, oldest first
//! {"end":{"number":…,"hash":…}}
//! ```

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

use coordinator_core::AuditHead;
use coordinator_core::codec::encode_audit_entry;
use coordinator_snapshot::SnapshotFileError;
use proto::atomic_file::{self, TempPath};
use proto::env::Env;
use proto::{input_file, v1};
use proto_types::{Code, FleetId, LogTime};
use serde::{Deserialize, Serialize};

use crate::access::audit::AuditFilter;
use crate::access::audit::entry::{AuditPositionView, EntryView};
use crate::{Error, Result};

const FORMAT: &str = "strongroom audit export";
const VERSION: u32 = 1;
/// The zstd magic number, which identifies a snapshot.
const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// Maximum line length. An entry takes about a kilobyte, or a few as JSON.
const LINE_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AuditExportHeader {
    format: String,
    version: u32,
    fleet_id: FleetId,
    fleet: String,
    head: AuditPositionView,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AuditExportTrailer {
    end: AuditPositionView,
}

/// Summary of a verified audit log file.
#[derive(Debug)]
pub struct AuditFileSummary {
    /// The last entry.
    pub head: AuditPositionView,
    /// Number of entries missing from a snapshot.
    pub(super) missing: u64,
    /// Cluster names by ID, if the file has them.
    names: BTreeMap<String, String>,
}

fn damaged(path: &Path, what: impl std::fmt::Display) -> Error {
    Error::new(Code::Damaged, format!("{}: {what}", path.display()))
        .with_remedy("use another copy, or export the log again")
}

fn read_error<'p>(path: &'p Path) -> impl Fn(std::io::Error) -> Error + use<'p> {
    move |error| Error::io("read", path, &error)
}

/// Reads and verifies an entire file, calling `each` for every entry, oldest first.
pub async fn read(
    path: &Path,
    env: &Env,
    each: impl FnMut(&EntryView) + Send + 'static,
) -> Result<AuditFileSummary> {
    let path = path.to_owned();
    let reading = env.blocking("read an audit log", move || read_blocking(&path, each));
    reading.await.map_err(|error| Error::new(Code::Internal, error.to_string()))?
}

fn read_blocking(path: &Path, mut each: impl FnMut(&EntryView)) -> Result<AuditFileSummary> {
    let mut file =
        input_file::open_regular(path).map_err(|error| Error::io("open", path, &error))?;
    let mut first = Vec::new();
    Read::by_ref(&mut file).take(4).read_to_end(&mut first).map_err(read_error(path))?;
    file.rewind().map_err(read_error(path))?;
    let reader = BufReader::with_capacity(1 << 20, file);
    if first == ZSTD { snapshot(path, reader, &mut each) } else { export(path, reader, &mut each) }
}

fn snapshot(
    path: &Path,
    reader: BufReader<File>,
    each: &mut dyn FnMut(&EntryView),
) -> Result<AuditFileSummary> {
    let bad =
        |error: SnapshotFileError| Error::new(error.code(), format!("{}: {error}", path.display()));
    let found = coordinator_snapshot::inspect(reader).map_err(bad)?;
    let file = File::open(path).map_err(|error| Error::io("open", path, &error))?;
    let names = found.state.clusters().map(|c| (c.id.to_string(), c.name.clone())).collect();
    coordinator_snapshot::audit_entries(BufReader::new(file), &found.state, |entry, hash| {
        each(&EntryView::of_entry(entry, hash));
    })
    .map_err(bad)?;
    let (head, missing) = (found.summary.audit.head.into(), found.summary.audit.missing);
    Ok(AuditFileSummary { head, missing, names })
}

fn export(
    path: &Path,
    mut reader: BufReader<File>,
    each: &mut dyn FnMut(&EntryView),
) -> Result<AuditFileSummary> {
    let mut line = String::new();
    let mut number = 0_u64;
    let mut next = |line: &mut String| {
        line.clear();
        number += 1;
        reader.by_ref().take(LINE_BYTES_MAX).read_line(line).map_err(read_error(path))?;
        if line.ends_with('\n') {
            return Ok(number);
        }
        Err(damaged(path, format!("line {number} is truncated: the export is incomplete")))
    };
    next(&mut line)?;
    let opening: AuditExportHeader = serde_json::from_str(&line)
        .ok()
        .filter(|opening: &AuditExportHeader| opening.format == FORMAT)
        .ok_or_else(|| damaged(path, "not an audit log export or a snapshot"))?;
    if opening.version != VERSION {
        return Err(Error::new(
            Code::UnsupportedVersion,
            format!(
                "{}: unsupported export version {}; use a newer strongroom",
                path.display(),
                opening.version
            ),
        ));
    }
    let mut at = AuditHead::first(opening.fleet_id);
    loop {
        let at_line = next(&mut line)?;
        if let Ok(AuditExportTrailer { end }) = serde_json::from_str(&line) {
            if end != AuditPositionView::from(at) || end != opening.head {
                return Err(damaged(
                    path,
                    "the last entry does not match the export's header and trailer",
                ));
            }
            break;
        }
        let view: EntryView = serde_json::from_str(&line)
            .map_err(|error| damaged(path, format!("line {at_line}: {error}")))?;
        let entry = view.entry().filter(|entry| entry.number == at.number + 1);
        let linked = entry.map(|entry| at.link(&encode_audit_entry(&entry)));
        at = linked.filter(|linked| hex::encode(linked.hash) == view.hash).ok_or_else(|| {
            damaged(path, format!("line {at_line}: entry {} was modified", view.number))
        })?;
        each(&view);
    }
    if !reader.fill_buf().map_err(read_error(path))?.is_empty() {
        return Err(damaged(path, "unexpected data after the end of the export"));
    }
    Ok(AuditFileSummary { head: opening.head, missing: 0, names: BTreeMap::new() })
}

/// Returns `ALREADY_EXISTS` if `out` exists.
pub fn refuse_existing(out: &Path) -> Result<()> {
    if std::fs::symlink_metadata(out).is_err() {
        return Ok(());
    }
    let exists = format!("{} already exists", out.display());
    Err(Error::new(Code::AlreadyExists, exists)
        .with_remedy("choose a different name, or move the existing file"))
}

/// Writes an export and verifies the hash chain as entries arrive. The file appears under its final
/// name only when it is complete.
pub(super) struct AuditExportWriter {
    out: PathBuf,
    partial: TempPath,
    file: BufWriter<File>,
    opening: AuditExportHeader,
    at: AuditHead,
}

impl AuditExportWriter {
    pub(super) fn new(out: &Path, opening: &v1::ExportAuditOpening) -> Result<Self> {
        let bad = || Error::new(Code::Damaged, "the export's header is invalid");
        let fleet_id = FleetId::from_slice(&opening.fleet_id).map_err(|_| bad())?;
        let head = opening.head.as_ref().map(AuditPositionView::from).ok_or_else(bad)?;
        let (file, partial) =
            atomic_file::begin_large(out).map_err(|error| Error::io("write", out, &error))?;
        let opening = AuditExportHeader {
            format: FORMAT.to_owned(),
            version: VERSION,
            fleet_id,
            fleet: opening.fleet_name.clone(),
            head,
        };
        let mut writer = Self {
            out: out.to_owned(),
            partial,
            file: BufWriter::new(file),
            at: AuditHead::first(fleet_id),
            opening,
        };
        let line = serde_json::to_string(&writer.opening);
        writer.line(line)?;
        Ok(writer)
    }

    fn line(&mut self, line: serde_json::Result<String>) -> Result<()> {
        let line = line.map_err(|error| Error::new(Code::Internal, error.to_string()))?;
        writeln!(self.file, "{line}").map_err(|error| Error::io("write", &self.partial, &error))
    }

    pub(super) fn entry(&mut self, view: EntryView) -> Result<()> {
        let entry = view.entry().filter(|entry| entry.number == self.at.number + 1);
        let linked = entry.map(|entry| self.at.link(&encode_audit_entry(&entry)));
        let linked = linked.filter(|linked| hex::encode(linked.hash) == view.hash);
        self.at = linked.ok_or_else(|| {
            let what =
                format!("entry {} from the coordinator does not match the hash chain", view.number);
            Error::new(Code::Damaged, what)
                .with_remedy("export from another coordinator, and run `strongroom audit verify`")
        })?;
        self.line(serde_json::to_string(&view))
    }

    pub(super) fn finish(mut self) -> Result<AuditPositionView> {
        let end = AuditPositionView::from(self.at);
        if end.number != 0 && end != self.opening.head {
            let what = format!("the export ended early, at entry {}", end.number);
            return Err(Error::new(Code::Unavailable, what).with_remedy("run the export again"));
        }
        let line = serde_json::to_string(&AuditExportTrailer { end: self.opening.head.clone() });
        self.line(line)?;
        let failed = |error: &std::io::Error| Error::io("write", &self.partial, error);
        self.file.flush().map_err(|error| failed(&error))?;
        atomic_file::sync(self.file.get_ref()).map_err(|error| failed(&error))?;
        atomic_file::publish(&self.partial, &self.out)
            .map_err(|error| Error::io("create", &self.out, &error))?;
        Ok(self.opening.head.clone())
    }
}

impl AuditFilter {
    fn matches(&self, entry: &EntryView) -> bool {
        let (actor, subject) = (&entry.actor, &entry.subject);
        let is_one = |wanted: &Option<String>, of: &[Option<&String>]| {
            wanted.as_ref().is_none_or(|wanted| of.contains(&Some(wanted)))
        };
        let is_actor = |wanted: &str| {
            let [role, cluster] =
                [&actor.role, &actor.cluster].map(|it| it.as_deref().unwrap_or_default());
            coordinator_messages::actor_matches(wanted, &actor.kind, role, [&actor.name, cluster])
        };
        let agent = (actor.kind == "agent").then_some(&actor.name);
        (self.since.map_or(0, LogTime::as_millis)..=self.until.map_or(u64::MAX, LogTime::as_millis))
            .contains(&entry.time_ms)
            && is_one(&self.act, &[Some(&entry.act)])
            && (!self.refused || entry.code.is_some())
            && self.actor.as_deref().is_none_or(is_actor)
            && is_one(
                &self.cluster,
                &[
                    subject.cluster_id.as_ref(),
                    subject.cluster.as_ref(),
                    agent,
                    actor.cluster.as_ref(),
                ],
            )
    }
}

/// Returns the file's matching entries, newest first.
#[proto::boxed]
pub async fn list(
    path: &Path,
    filter: &AuditFilter,
    limit: u64,
    env: &Env,
) -> Result<Vec<EntryView>> {
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let loaded = read(path, env, move |entry| {
        // The receiver outlives the read, so this cannot fail.
        let _ = sender.send(entry.clone());
    })
    .await?;
    let mut entries = Vec::new();
    while let Some(mut entry) = receiver.recv().await {
        let name = |id: &String| loaded.names.get(id).cloned();
        entry.subject.cluster = entry.subject.cluster_id.as_ref().and_then(name);
        entry.actor.cluster =
            (entry.actor.kind == "agent").then(|| name(&entry.actor.name)).flatten();
        if filter.matches(&entry) {
            entries.push(entry);
        }
    }
    entries.reverse();
    entries.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
    Ok(entries)
}
