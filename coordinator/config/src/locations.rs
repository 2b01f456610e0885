//! Reads only the storage locations from a config, for commands that run before a coordinator
//! exists.

use std::path::Path;

use proto::ApiError;
use proto::input_file::InputLimit;
use proto_types::Code;
use serde::Deserialize;

use super::targets::SnapshotsFile;
use super::{BucketConfig, SnapshotsConfig};

/// The locations of a fleet's bundles and scheduled snapshots outside the coordinators' disks.
#[derive(Debug, Clone)]
pub struct BackupLocations {
    /// The bucket for bundles.
    pub bucket: Option<BucketConfig>,
    /// The scheduled snapshots.
    pub snapshots: Option<SnapshotsConfig>,
}

#[derive(Deserialize)]
struct Sections {
    bucket: Option<BucketConfig>,
    snapshots: Option<SnapshotsFile>,
}

fn invalid(problem: impl Into<String>) -> ApiError {
    ApiError::new(Code::InvalidConfig, problem)
}

impl Sections {
    fn parse(text: &str) -> Result<Self, ApiError> {
        toml::from_str(text).map_err(|error| invalid(error.message()))
    }

    fn locations(self, directory: &Path) -> Result<BackupLocations, ApiError> {
        let mut problems = Vec::new();
        let file = self.snapshots.or_else(|| self.bucket.is_some().then(SnapshotsFile::default));
        let snapshots = file.and_then(|file| {
            file.with_default_schedule().check(self.bucket.as_ref(), directory, &mut problems)
        });
        if !problems.is_empty() {
            return Err(invalid(problems.join("; ")));
        }
        let bucket = self.bucket.map(|bucket| bucket.relative_to(directory));
        Ok(BackupLocations { bucket, snapshots })
    }
}

/// Parses a file with `parse`, which also receives its directory. Errors name the file.
fn load<T>(
    path: &Path,
    parse: impl FnOnce(&str, &Path) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let text = InputLimit::CONFIG.read_text(path).map_err(|error| invalid(error.to_string()));
    let parsed = text.and_then(|text| parse(&text, path.parent().unwrap_or(Path::new(""))));
    parsed.map_err(|error| invalid(format!("{}: {}", path.display(), error.message())))
}

impl BackupLocations {
    /// Returns the locations that a fleet with this config would write to. Other sections are
    /// ignored, and paths are relative to `directory`.
    pub fn parse(text: &str, directory: &Path) -> Result<Self, ApiError> {
        let mut sections = Sections::parse(text)?;
        let is_never = sections.snapshots.take_if(|file| file.is_never()).is_some();
        let Self { bucket, snapshots } = sections.locations(directory)?;
        Ok(Self { bucket, snapshots: snapshots.filter(|_| !is_never) })
    }

    /// Like [`Self::parse`], for a file.
    pub fn load(path: &Path) -> Result<Self, ApiError> {
        load(path, Self::parse)
    }
}

impl SnapshotsConfig {
    /// Loads the location of the snapshots from the `[snapshots]` or `[bucket]` section of a file,
    /// even if their schedule is disabled.
    pub fn load(path: &Path) -> Result<Self, ApiError> {
        load(path, |text, directory| {
            let found = Sections::parse(text)?.locations(directory)?.snapshots;
            found
                .ok_or_else(|| invalid("the file has neither a [snapshots] nor a [bucket] section"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_default_to_a_directory_of_the_bucket() {
        let bucket = "[bucket]\nurl = 's3://b/p/'\nregion = 'north'\ncredentials = 'keys'\n";
        let location = |snapshots: &str| {
            let found = BackupLocations::parse(&format!("{bucket}{snapshots}"), Path::new("etc"));
            found.unwrap().snapshots.map(|it| (it.to.url, it.to.region, it.to.credentials))
        };
        let default = ("s3://b/p/snapshots".into(), Some("north".into()), Some("etc/keys".into()));
        assert_eq!(location(""), Some(default.clone()));
        assert_eq!(location("[snapshots]\nkeep_last = 3"), Some(default));
        assert_eq!(location("[snapshots]\nto = 's3://c'"), Some(("s3://c".into(), None, None)));
        assert_eq!(location("[snapshots]\nschedule = 'never'"), None);
        assert!(BackupLocations::parse("[snapshots]\nkeep_last = 3", Path::new("")).is_err());
    }
}
