//! Names for the durable steps of a coordinator: each thing that is done to a kind of file, such as
//! `sync segment` or `rename upload to bundle`. Tests end a process before and after each of them: over
//! the simulated disk all, over real processes by what the system is asked for. The product itself
//! never looks here.

use std::path::Path;

/// What is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A new file.
    Create,
    /// A directory, which may be there already.
    MakeDirectory,
    /// Bytes.
    Write,
    /// Another length.
    Truncate,
    /// Another name.
    Rename,
    /// No name.
    Remove,
    /// Content to stable storage.
    Sync,
    /// Names to stable storage.
    SyncDirectory,
    /// All to stable storage.
    SyncFileSystem,
}

/// Every step that a coordinator's files go through. One that is not here has no crash test: the
/// suites compare this list with what they see.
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

/// The name of a step; of a kind of file that is not known here, with the file's own.
#[must_use]
pub fn name(action: Action, path: &Path, to: Option<&Path>) -> String {
    let verb = match action {
        Action::Create => "create",
        Action::MakeDirectory => return format!("make directory {}", directory(path)),
        Action::Write => "write",
        Action::Truncate => "truncate",
        Action::Rename => "rename",
        Action::Remove => "remove",
        Action::Sync => "sync",
        Action::SyncDirectory => return format!("sync directory {}", directory(path)),
        Action::SyncFileSystem => return "sync file system".to_owned(),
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
        // The data directory itself, and the one it is in.
        _ => "data",
    }
}

/// What a file is, by its name and that of its directory (`docs/formats-storage.md`).
#[must_use]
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
        (_, "") if name.starts_with(super::reserved::PIECE) => "reserve",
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
