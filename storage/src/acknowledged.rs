//! How far the logs of all coordinators are known to have reached: a few lines in a file of the data directory, by which
//! a disk is noticed that was set back. The file is never synced, and may be deleted at any time.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use proto_types::NodeId;

use crate::disk::{self, Disk};

const FILE: &str = "ACKNOWLEDGED";

/// The last committed entry that a node is known to have had on its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Mark {
    /// By this start of it at the latest; 0: it does not tell its starts apart.
    pub start_id: u64,
    /// The entry.
    pub log_index: u64,
}

/// By node.
pub type Marks = BTreeMap<NodeId, Mark>;

/// The marks of a data directory. A line that is not as it was written is left out: it would shut a node out.
///
/// # Errors
/// As the system reports it; absence is no error.
pub fn read_marks(disk: &dyn Disk, dir: &Path) -> io::Result<Marks> {
    match disk::read_file(disk, &dir.join(FILE)) {
        Ok(content) => Ok(String::from_utf8_lossy(&content).lines().filter_map(parse).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Marks::new()),
        Err(error) => Err(error),
    }
}

/// Replaces the marks.
///
/// # Errors
/// As the system reports it; some or all may then be gone.
pub fn write_marks(disk: &dyn Disk, dir: &Path, marks: &Marks) -> io::Result<()> {
    let path = dir.join(FILE);
    disk::remove_if_exists(disk, &path)?;
    let text: String = marks.iter().map(|(node, mark)| line(*node, *mark) + "\n").collect();
    disk.create(&path)?.write_at(0, text.as_bytes())
}

fn line(node: NodeId, mark: Mark) -> String {
    let words = format!("{} {} {}", node.get(), mark.start_id, mark.log_index);
    format!("{words} {:08x}", crc32c::crc32c(words.as_bytes()))
}

fn parse(text: &str) -> Option<(NodeId, Mark)> {
    let mut numbers = text.split(' ').map(|word| word.parse().ok());
    let node = NodeId::new(numbers.next()??);
    let mark = Mark { start_id: numbers.next()??, log_index: numbers.next()?? };
    (line(node, mark) == text).then_some((node, mark))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    #[test]
    fn marks_come_back_and_no_changed_one_does() {
        let (disk, dir) = (SimDisk::new(), Path::new("/d"));
        disk.create_dir_all(dir).unwrap();
        assert_eq!(read_marks(&disk, dir).unwrap(), Marks::new());
        let mark = |node, log_index| (NodeId::new(node), Mark { start_id: 77, log_index });
        let marks = Marks::from([mark(1, 120), mark(2, 95)]);
        write_marks(&disk, dir, &marks).unwrap();
        assert_eq!(read_marks(&disk, dir).unwrap(), marks);
        let whole = disk::read_file(&disk, &dir.join(FILE)).unwrap();
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            disk.overwrite(&dir.join(FILE), &bytes).unwrap();
            let found = read_marks(&disk, dir).unwrap();
            assert!(
                found.len() < 2 && found.iter().all(|(node, it)| marks.get(node) == Some(it)),
                "{at}"
            );
        }
    }
}
