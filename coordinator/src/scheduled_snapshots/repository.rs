//! Read access to scheduled snapshots without a running coordinator, for finding and fetching the
//! newest one.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use proto::ApiError;
use proto_types::Code;

use super::plan;
use super::target::{ScheduledSnapshotTarget, io_error};
use crate::config::SnapshotsConfig;

/// The directory or bucket that the `[snapshots]` section names.
#[derive(Debug)]
pub struct SnapshotRepository {
    target: ScheduledSnapshotTarget,
}

impl SnapshotRepository {
    /// Opens the location from a coordinator config, or from a file with only that section. It
    /// sends no request, and must be called within a Tokio runtime.
    ///
    /// Fails with `INVALID_CONFIG` if the section is missing or invalid.
    pub fn open(config: &Path) -> Result<Self, ApiError> {
        let config = SnapshotsConfig::load(config)?;
        Ok(Self { target: ScheduledSnapshotTarget::open(&config)? })
    }

    /// Returns the name of the newest snapshot, if there is one. This call blocks.
    pub fn newest(&self) -> Result<Option<String>, ApiError> {
        Ok(plan::newest(self.target.names()?))
    }

    /// Opens a snapshot for reading, without verifying it. This call and the reader block. For a
    /// bucket, the first read reports a missing snapshot.
    pub fn read(&self, name: &str) -> Result<Box<dyn Read + Send>, ApiError> {
        if !plan::is_snapshot_name(name) {
            let text = format!("{name:?} is not a valid name for a scheduled snapshot");
            return Err(ApiError::new(Code::InvalidArgument, text));
        }
        match &self.target {
            ScheduledSnapshotTarget::Directory(directory) => {
                let path = directory.join(name);
                let file = File::open(&path).map_err(io_error("open", &path))?;
                Ok(Box::new(file))
            }
            ScheduledSnapshotTarget::Bucket(bucket) => Ok(Box::new(bucket.reader(name))),
        }
    }
}
