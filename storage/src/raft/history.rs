//! Reads and writes the two files that protect a coordinator's committed Raft log from a leader
//! whose log has diverged: `HISTORY`, a summary of the log that outlives purging, and `DIVERGED`,
//! which keeps the coordinator stopped.

use std::io;

use crate::data_dir::DataDir;
use crate::disk;

const SUMMARY_FILE: &str = "HISTORY";
const DIVERGED_FILE: &str = "DIVERGED";

/// Reads the summary. Returns `None` if it is missing, damaged, or from another fleet.
pub fn read_summary(data_dir: &DataDir) -> io::Result<Option<Vec<u8>>> {
    let content = read(data_dir, SUMMARY_FILE)?.unwrap_or_default();
    let intact = content.split_last_chunk().filter(|(body, sum)| checksum(data_dir, body) == **sum);
    Ok(intact.map(|(body, _)| body.to_vec()))
}

/// Replaces the summary atomically and durably. On failure, the file has either its old or its new
/// contents.
pub fn write_summary(data_dir: &DataDir, summary: &[u8]) -> io::Result<()> {
    let content = [summary, &checksum(data_dir, summary)].concat();
    disk::replace_file(&**data_dir.disk(), &data_dir.path().join(SUMMARY_FILE), &content)
}

/// Returns the recorded reason if the directory is marked as diverged.
pub fn read_divergence(data_dir: &DataDir) -> io::Result<Option<String>> {
    Ok(read(data_dir, DIVERGED_FILE)?.map(|text| String::from_utf8_lossy(&text).trim().to_owned()))
}

/// Durably marks the directory as diverged.
pub fn mark_diverged(data_dir: &DataDir, reason: &str) -> io::Result<()> {
    let path = data_dir.path().join(DIVERGED_FILE);
    disk::replace_file(&**data_dir.disk(), &path, format!("{reason}\n").as_bytes())
}

/// Durably removes the marker, if there is one.
pub fn clear_divergence(data_dir: &DataDir) -> io::Result<()> {
    disk::remove_if_exists(&**data_dir.disk(), &data_dir.path().join(DIVERGED_FILE))?;
    data_dir.disk().sync_dir(data_dir.path())
}

fn read(data_dir: &DataDir, name: &str) -> io::Result<Option<Vec<u8>>> {
    match disk::read_file(&**data_dir.disk(), &data_dir.path().join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn checksum(data_dir: &DataDir, body: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(data_dir.identity().fleet.as_bytes()), body).to_le_bytes()
}
