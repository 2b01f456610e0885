//! Tests that the `ACKNOWLEDGED` file, which records the Raft log position that each coordinator
//! has reached, reads back and that corrupt lines are skipped.

use std::path::Path;

use proto_types::NodeId;
use storage::disk::{self, Disk};
use storage::raft::log_marks::{AcknowledgedMark, AcknowledgedMarks, read_marks, write_marks};
use storage_testing::disk::SimDisk;

const FILE: &str = "ACKNOWLEDGED";

#[test]
fn marks_round_trip_and_corrupt_lines_are_skipped() {
    let (disk, dir) = (SimDisk::new(), Path::new("/d"));
    disk.create_dir_all(dir).unwrap();
    assert_eq!(read_marks(&disk, dir).unwrap(), AcknowledgedMarks::new());
    let mark = |node, log_index| (NodeId::new(node), AcknowledgedMark { start_id: 77, log_index });
    let marks = AcknowledgedMarks::from([mark(1, 120), mark(2, 95)]);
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
