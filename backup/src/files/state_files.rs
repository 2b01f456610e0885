//! Downgrade handling for the agent's JSON state files. A file written by a newer version is
//! neither treated as damaged nor overwritten.

use std::path::{Path, PathBuf};

/// Returns the version declared in a JSON text if it is greater than `known`. All other fields are
/// ignored.
pub(crate) fn newer_version(text: &[u8], known: u32) -> Option<u32> {
    #[derive(serde::Deserialize)]
    struct StateFileHeader {
        version: u32,
    }
    serde_json::from_slice::<StateFileHeader>(text)
        .ok()
        .map(|head| head.version)
        .filter(|found| *found > known)
}

/// Returns the path of a state file that can be rebuilt from scratch: `name`, or `NAME.vN.json` if
/// a newer version wrote the file at `name`.
pub fn versioned_path(directory: &Path, name: &str, version: u32) -> PathBuf {
    let path = directory.join(name);
    let Some(found) = std::fs::read(&path).ok().and_then(|text| newer_version(&text, version))
    else {
        return path;
    };
    tracing::warn!(
        file = name,
        found,
        "state file was written by a newer strongroom version; leaving it unchanged and using a \
         separate file"
    );
    path.with_extension(format!("v{version}.json"))
}
