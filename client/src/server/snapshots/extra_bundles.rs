//! Finds backup data files (bundles) for a coordinator snapshot restore in the `--bundles-from`
//! directories, such as an old data directory.

use std::collections::BTreeMap;
use std::path::PathBuf;

use coordinator_snapshot::RestorableSnapshot;
use proto::env::Env;
use proto_types::{BundleId, Code};

use crate::{Error, Result};

/// Returns the path and expected size of each needed bundle in `directories`, by ID. The receiving
/// coordinator verifies the content.
pub(super) async fn find_extra_bundles(
    directories: &[PathBuf],
    found: &RestorableSnapshot,
    env: &Env,
) -> Result<Vec<(BundleId, PathBuf, u64)>> {
    let needed: BTreeMap<BundleId, u64> =
        found.state.bundles().map(|(id, row)| (*id, row.facts.bytes)).collect();
    let directories = directories.to_vec();
    let walked = env.blocking("find bundles", move || {
        let mut extra_bundles = Vec::new();
        for directory in &directories {
            for entry in walkdir::WalkDir::new(directory) {
                let entry = entry.map_err(|error| {
                    Error::new(
                        Code::LocalIo,
                        format!("cannot read {}: {error}", backup::text::escape::path(directory)),
                    )
                })?;
                let id = entry.file_name().to_str().and_then(|name| name.parse::<BundleId>().ok());
                let Some((id, bytes)) = id.and_then(|id| Some((id, *needed.get(&id)?))) else {
                    continue;
                };
                if entry.file_type().is_file() {
                    extra_bundles.push((id, entry.into_path(), bytes));
                }
            }
        }
        Ok(extra_bundles)
    });
    walked.await.map_err(|error| Error::new(Code::Internal, error.to_string()))?
}
