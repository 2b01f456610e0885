//! Names for a coordinator's durable file operations, such as `sync segment` or
//! `rename upload to bundle`.
//!
//! Crash tests stop a process before and after these steps: all of them on the simulated disk, and
//! in real processes by observing system calls.

use std::path::Path;

/// A kind of file operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileAction {
    /// Creates a file.
    Create,
    /// Creates a directory, which may already exist.
    MakeDirectory,
    /// Writes to a file.
    Write,
    /// Changes a file's length.
    Truncate,
    /// Renames a file.
    Rename,
    /// Removes a file.
    Remove,
    /// Syncs a file's contents.
    Sync,
    /// Syncs a directory's entries.
    SyncDirectory,
    /// Syncs the whole file system.
    SyncFileSystem,
}

/// All steps that a coordinator performs on its files. The crash test suites compare this list with
/// the steps that they observe, because an unlisted step has no crash test.
pub const ALL: [&str; 88] = [
    "create HOME.tmp",
    "create audit segment.tmp",
    "create bundle",
    "create history.tmp",
    "create marker",
    "create marks",
    "create next segment",
    "create pending names",
    "create put bundle",
    "create reserve",
    "create segment.tmp",
    "create snapshot.tmp",
    "create space samples",
    "create upload",
    "make directory audit",
    "make directory bundles",
    "make directory data",
    "make directory log",
    "make directory of bundles",
    "make directory partial",
    "make directory quarantine",
    "make directory snapshots",
    "remove HOME.tmp",
    "remove audit segment.tmp",
    "remove bundle",
    "remove damaged snapshot",
    "remove history",
    "remove history.tmp",
    "remove marks",
    "remove next segment",
    "remove put bundle",
    "remove quarantined bundle",
    "remove reserve",
    "remove segment",
    "remove segment.tmp",
    "remove snapshot",
    "remove snapshot.tmp",
    "remove space samples",
    "remove upload",
    "rename HOME.tmp to HOME",
    "rename audit segment to damaged audit segment",
    "rename audit segment.tmp to audit segment",
    "rename bundle aside to bundle",
    "rename bundle to bundle aside",
    "rename bundle to quarantined bundle",
    "rename history.tmp to history",
    "rename next segment to segment.tmp",
    "rename put bundle to bundle",
    "rename segment.tmp to segment",
    "rename snapshot to damaged snapshot",
    "rename snapshot to snapshot",
    "rename snapshot.tmp to snapshot",
    "rename upload to bundle",
    "sync HOME.tmp",
    "sync audit segment.tmp",
    "sync bundle",
    "sync directory audit",
    "sync directory bundles",
    "sync directory data",
    "sync directory log",
    "sync directory of bundles",
    "sync directory snapshots",
    "sync file system",
    "sync history.tmp",
    "sync marker",
    "sync next segment",
    "sync segment",
    "sync segment.tmp",
    "sync snapshot.tmp",
    "sync upload",
    "truncate pending names",
    "truncate segment",
    "truncate upload",
    "write HOME.tmp",
    "write audit segment.tmp",
    "write bundle",
    "write history.tmp",
    "write marker",
    "write marks",
    "write next segment",
    "write pending names",
    "write put bundle",
    "write reserve",
    "write segment",
    "write segment.tmp",
    "write snapshot.tmp",
    "write space samples",
    "write upload",
];

/// Returns a step's name. For an unknown kind of file, it includes the file's name.
pub fn name(action: FileAction, path: &Path, to: Option<&Path>) -> String {
    let verb = match action {
        FileAction::Create => "create",
        FileAction::MakeDirectory => return format!("make directory {}", directory(path)),
        FileAction::Write => "write",
        FileAction::Truncate => "truncate",
        FileAction::Rename => "rename",
        FileAction::Remove => "remove",
        FileAction::Sync => "sync",
        FileAction::SyncDirectory => return format!("sync directory {}", directory(path)),
        FileAction::SyncFileSystem => return "sync file system".to_owned(),
    };
    match to {
        None => format!("{verb} {}", kind(path)),
        Some(to) => format!("{verb} {} to {}", kind(path), kind(to)),
    }
}

fn last(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn is_hex(name: &str, digits: usize) -> bool {
    name.len() == digits && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn directory(path: &Path) -> &str {
    match last(path) {
        name @ ("audit" | "bundles" | "log" | "partial" | "quarantine" | "snapshots") => name,
        name if is_hex(name, 2) => "of bundles",
        // The data directory or its parent.
        _ => "data",
    }
}

/// Classifies a file by its name and its directory's name (`docs/formats-storage.md`).
pub fn kind(path: &Path) -> String {
    let (name, parent) = (last(path), path.parent().map_or("", last));
    let ending = name.split_once('.').map_or("", |(_, ending)| ending);
    let kind = match (parent, ending) {
        (_, "") if name == "HOME" || name == "LOCK" => name,
        (_, "tmp") if name == "HOME.tmp" => name,
        ("log", "") if name == "MARKER" => "marker",
        ("log", "wal") => "segment",
        ("log", "wal.tmp") => "segment.tmp",
        ("log", "tmp") if name == "NEXT.tmp" => "next segment",
        ("snapshots", "snap") => "snapshot",
        ("snapshots", "tmp") => "snapshot.tmp",
        ("snapshots", "snap.damaged") => "damaged snapshot",
        ("partial", "part") => "upload",
        ("partial", "put") => "put bundle",
        ("partial", "aside") => "bundle aside",
        ("bundles", "") if name == "PENDING" => "pending names",
        (_, "") if name.starts_with("RESERVE-") => "reserve",
        (_, "") if name == "ACKNOWLEDGED" => "marks",
        (_, "") if name == "HISTORY" || name == "DIVERGED" => "history",
        (_, "tmp") if name == "HISTORY.tmp" || name == "DIVERGED.tmp" => "history.tmp",
        (_, "") if name == "SPACE" => "space samples",
        ("quarantine", "") if is_hex(name, 64) => "quarantined bundle",
        (_, "") if is_hex(name, 64) => "bundle",
        ("audit", "audit") => "audit segment",
        ("audit", "audit.tmp") => "audit segment.tmp",
        ("audit", "audit.damaged") => "damaged audit segment",
        _ => return format!("unknown file {parent}/{name}"),
    };
    kind.to_owned()
}
