//! Stores free disk space samples, from which the coordinator forecasts when the disk will be full.
//! The file is in the data directory, is never synced, and can be deleted at any time.

use std::io;
use std::path::Path;

use proto_types::LogTime;

use crate::disk::{self, Disk};

const FILE: &str = "SPACE";

/// Free disk space at one point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceSample {
    /// The sample time, according to this node's clock.
    pub at: LogTime,
    pub free_bytes: u64,
    /// Free inodes, or `None` if the file system does not count them.
    pub free_files: Option<u64>,
}

/// Reads the samples in the order in which they were written, skipping malformed lines. A missing
/// file yields no samples.
pub fn read_samples(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<SpaceSample>> {
    match disk::read_file(disk, &dir.join(FILE)) {
        Ok(content) => Ok(String::from_utf8_lossy(&content).lines().filter_map(parse).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Replaces the stored samples. On error, some or all samples may be lost.
pub fn write_samples(disk: &dyn Disk, dir: &Path, samples: &[SpaceSample]) -> io::Result<()> {
    let path = dir.join(FILE);
    disk::remove_if_exists(disk, &path)?;
    let text: String = samples.iter().map(line).collect();
    disk.create(&path)?.write_at(0, text.as_bytes())
}

fn line(sample: &SpaceSample) -> String {
    let files = sample.free_files.map_or_else(|| "-".to_owned(), |files| files.to_string());
    format!("{} {} {files}\n", sample.at.as_millis(), sample.free_bytes)
}

fn parse(line: &str) -> Option<SpaceSample> {
    let words: Vec<&str> = line.split(' ').collect();
    let [at, bytes, files] = words[..] else { return None };
    let free_files = if files == "-" { None } else { Some(files.parse().ok()?) };
    Some(SpaceSample {
        at: LogTime::from_millis(at.parse().ok()?),
        free_bytes: bytes.parse().ok()?,
        free_files,
    })
}
