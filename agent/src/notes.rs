//! The agent's JSON files after a way back to an older program: one that a newer program wrote is neither read as damaged
//! nor written over.

use std::path::{Path, PathBuf};

/// The version that a text says it has, where that is above `known`. Nothing else of it need be known here.
pub(crate) fn newer(text: &[u8], known: u32) -> Option<u32> {
    #[derive(serde::Deserialize)]
    struct Head {
        version: u32,
    }
    serde_json::from_slice::<Head>(text)
        .ok()
        .map(|head| head.version)
        .filter(|found| *found > known)
}

/// Where notes of this version are kept that can begin anew: under their name, or as `NAME.vN.json` beside those of a
/// newer program.
pub(crate) fn place(directory: &Path, name: &str, version: u32) -> PathBuf {
    let path = directory.join(name);
    let Some(found) = std::fs::read(&path).ok().and_then(|text| newer(&text, version)) else {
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
