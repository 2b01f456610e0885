//! Where scheduled snapshots lie, for whoever has no coordinator left and wants the newest.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use proto::ApiError;
use proto_types::Code;

use super::plan;
use super::target::{Target, io_error};
use crate::config::SnapshotsConfig;

/// The directory or bucket that `[snapshots]` names.
#[derive(Debug)]
pub struct Shelf {
    target: Target,
}

impl Shelf {
    /// Opens what a coordinator's config names, or a file with that section alone. Asks nobody yet; call
    /// it where tokio runs.
    ///
    /// # Errors
    /// `INVALID_CONFIG` when there is no such section, or it is wrong.
    pub fn open(config: &Path) -> Result<Self, ApiError> {
        let config = SnapshotsConfig::load(config)?;
        Ok(Self { target: Target::open(&config)? })
    }

    /// The name of the newest snapshot; `None` where there is none. Blocking.
    ///
    /// # Errors
    /// When the place cannot be listed.
    pub fn newest(&self) -> Result<Option<String>, ApiError> {
        Ok(plan::newest(self.target.names()?))
    }

    /// The bytes of a snapshot, not yet checked. Blocking, and so is reading.
    ///
    /// # Errors
    /// When it cannot be opened; what is not in a bucket is told by the first read.
    pub fn read(&self, name: &str) -> Result<Box<dyn Read + Send>, ApiError> {
        if !plan::is_ours(name) {
            let text = format!("{name:?} is not a valid name for a scheduled snapshot");
            return Err(ApiError::new(Code::InvalidArgument, text));
        }
        match &self.target {
            Target::Directory(directory) => {
                let path = directory.join(name);
                let file = File::open(&path).map_err(io_error("open", &path))?;
                Ok(Box::new(file))
            }
            Target::Bucket(bucket) => Ok(Box::new(bucket.reader(name))),
        }
    }
}
