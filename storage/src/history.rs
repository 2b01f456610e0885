//! Reads and writes the two files that protect a coordinator's committed Raft log from a leader
//! whose log has diverged: `HISTORY`, a summary of the log that outlives purging, and `DIVERGED`,
//! which keeps the coordinator stopped.

use std::io;

use crate::data_dir::DataDir;
use crate::disk;

const SUMMARY_FILE: &str = "HISTORY";
const DIVERGED_FILE: &str = "DIVERGED";

/// Reads the summary. Returns `None` if it is missing, damaged, or from another fleet.
pub fn read_summary(home: &DataDir) -> io::Result<Option<Vec<u8>>> {
    let content = read(home, SUMMARY_FILE)?.unwrap_or_default();
    let intact = content.split_last_chunk().filter(|(body, sum)| checksum(home, body) == **sum);
    Ok(intact.map(|(body, _)| body.to_vec()))
}

/// Replaces the summary atomically and durably. On failure, the file has either its old or its new
/// contents.
pub fn write_summary(home: &DataDir, summary: &[u8]) -> io::Result<()> {
    let content = [summary, &checksum(home, summary)].concat();
    disk::replace_file(&**home.disk(), &home.path().join(SUMMARY_FILE), &content)
}

/// Returns the recorded reason if the directory is marked as diverged.
pub fn read_divergence(home: &DataDir) -> io::Result<Option<String>> {
    Ok(read(home, DIVERGED_FILE)?.map(|text| String::from_utf8_lossy(&text).trim().to_owned()))
}

/// Durably marks the directory as diverged.
pub fn mark_diverged(home: &DataDir, reason: &str) -> io::Result<()> {
    let path = home.path().join(DIVERGED_FILE);
    disk::replace_file(&**home.disk(), &path, format!("{reason}\n").as_bytes())
}

/// Durably removes the marker, if there is one.
pub fn clear_divergence(home: &DataDir) -> io::Result<()> {
    disk::remove_if_exists(&**home.disk(), &home.path().join(DIVERGED_FILE))?;
    home.disk().sync_dir(home.path())
}

fn read(home: &DataDir, name: &str) -> io::Result<Option<Vec<u8>>> {
    match disk::read_file(&**home.disk(), &home.path().join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn checksum(home: &DataDir, body: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(home.identity().fleet.as_bytes()), body).to_le_bytes()
}
