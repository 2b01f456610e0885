//! The `ACKNOWLEDGED` file, which records the log position that each coordinator is known to have
//! reached, in order to detect a disk that was rolled back.
//!
//! The file is never synced and may be deleted at any time.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use proto_types::NodeId;

use crate::disk::{self, Disk};

const FILE: &str = "ACKNOWLEDGED";

/// The last committed log entry that a node is known to have stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AcknowledgedMark {
    /// ID of the node's process start by which it had stored the entry. It is 0 if the node does
    /// not report start IDs.
    pub start_id: u64,
    /// The entry's log index.
    pub log_index: u64,
}

/// The mark of each node.
pub type AcknowledgedMarks = BTreeMap<NodeId, AcknowledgedMark>;

/// Reads the marks of a data directory, which are empty if the file is missing. Lines with a wrong
/// checksum are skipped, because a corrupt mark could lock a node out.
pub fn read_marks(disk: &dyn Disk, dir: &Path) -> io::Result<AcknowledgedMarks> {
    match disk::read_file(disk, &dir.join(FILE)) {
        Ok(content) => Ok(String::from_utf8_lossy(&content).lines().filter_map(parse).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(AcknowledgedMarks::new()),
        Err(error) => Err(error),
    }
}

/// Replaces the marks. On failure, some or all of them may be lost.
pub fn write_marks(disk: &dyn Disk, dir: &Path, marks: &AcknowledgedMarks) -> io::Result<()> {
    let path = dir.join(FILE);
    disk::remove_if_exists(disk, &path)?;
    let text: String = marks.iter().map(|(node, mark)| line(*node, *mark) + "\n").collect();
    disk.create(&path)?.write_at(0, text.as_bytes())
}

fn line(node: NodeId, mark: AcknowledgedMark) -> String {
    let fields = format!("{} {} {}", node.get(), mark.start_id, mark.log_index);
    format!("{fields} {:08x}", crc32c::crc32c(fields.as_bytes()))
}

fn parse(text: &str) -> Option<(NodeId, AcknowledgedMark)> {
    let mut numbers = text.split(' ').map(|word| word.parse().ok());
    let node = NodeId::new(numbers.next()??);
    let mark = AcknowledgedMark { start_id: numbers.next()??, log_index: numbers.next()?? };
    (line(node, mark) == text).then_some((node, mark))
}
