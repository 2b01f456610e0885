//! Tests that the saved samples of free disk space, from which a coordinator forecasts a full disk,
//! read back and that a truncated line is skipped.

use std::path::Path;

use proto_types::LogTime;
use storage::disk::Disk;
use storage::space::{SpaceSample, read_samples, write_samples};
use storage_testing::disk::SimDisk;

const FILE: &str = "SPACE";

#[test]
fn samples_round_trip_and_skip_truncated_line() {
    let (disk, dir) = (SimDisk::new(), Path::new("/d"));
    disk.create_dir_all(dir).unwrap();
    assert_eq!(read_samples(&disk, dir).unwrap(), []);
    let sample = |at, free_files| SpaceSample {
        at: LogTime::from_millis(at),
        free_bytes: 123_456,
        free_files,
    };
    let samples = [sample(5, Some(7)), sample(6, None)];
    write_samples(&disk, dir, &samples[..1]).unwrap();
    write_samples(&disk, dir, &samples).unwrap();
    assert_eq!(read_samples(&disk, dir).unwrap(), samples);
    disk.overwrite(&dir.join(FILE), b"5 123456 7\n6 123").unwrap();
    assert_eq!(read_samples(&disk, dir).unwrap(), samples[..1]);
}
