//! Binaries of released versions and the data that they stored, kept next to the repository.
//!
//! Compatibility tests upgrade a fleet from each release, while its agents and users stay on the
//! old version for a while.

use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::binary::workspace;
use crate::skip::skip;

/// A released version.
#[derive(Debug, Clone)]
pub struct ReleasedVersion {
    /// The commit that the release was built from.
    pub commit: String,
    /// Directory that holds the release's binary and stored data.
    pub directory: PathBuf,
    packed: PathBuf,
}

fn releases_directory() -> PathBuf {
    workspace().with_file_name("shared").join("released")
}

/// Returns the path of the script that uses a newer binary to read all data stored by a release.
pub fn check() -> PathBuf {
    releases_directory().join("check")
}

/// Unpacks the binaries of all releases into `directory`. If there are none, reports `test` as
/// skipped and returns an empty list.
///
/// Panics if unpacking fails or the environment forbids skipping.
pub fn programs(test: &str, directory: &Path) -> Vec<PathBuf> {
    match all() {
        Ok(all) => all.iter().map(|released| released.unpack(directory)).collect(),
        Err(why) => {
            skip(test, &why);
            Vec::new()
        }
    }
}

/// Returns all available releases, sorted by commit hash, or an error if there are none.
pub fn all() -> Result<Vec<ReleasedVersion>, String> {
    let name = format!("strongroom-{}-linux.zst", std::env::consts::ARCH);
    let Ok(entries) = std::fs::read_dir(releases_directory()) else {
        return Err("../shared/released is missing".to_owned());
    };
    let mut found: Vec<ReleasedVersion> = entries
        .map(|entry| entry.expect("an entry"))
        .map(|entry| ReleasedVersion {
            commit: entry.file_name().to_string_lossy().into_owned(),
            packed: entry.path().join(&name),
            directory: entry.path(),
        })
        .filter(|released| released.packed.is_file())
        .collect();
    found.sort_by(|a, b| a.commit.cmp(&b.commit));
    if found.is_empty() { Err(format!("../shared/released has no {name}")) } else { Ok(found) }
}

impl ReleasedVersion {
    /// Unpacks the release's binary into `directory`.
    pub fn unpack(&self, directory: &Path) -> PathBuf {
        let path = directory.join(format!("strongroom-{}", self.commit));
        let packed = File::open(&self.packed).expect("it can be read");
        let mut file = File::create(&path).expect("a file can be made");
        zstd::stream::copy_decode(packed, &mut file).expect("it can be unpacked");
        let all = std::fs::Permissions::from_mode(0o755);
        file.set_permissions(all).expect("a file of ours");
        path
    }
}
