//! Embeds the example cluster from `deploy/examples/harbour`, so that the demo needs only the
//! binary. A test compares the file list with that directory.

use std::path::Path;

use client::{Error, Result};

macro_rules! files {
    ($($path:literal)*) => {
        &[$((
            $path,
            include_bytes!(concat!("../../../deploy/examples/harbour/", $path)),
        ),)*]
    };
}

/// Relative path and content of each file.
const FILES: &[(&str, &[u8])] = files! {
    "apps/berths/configmap.yaml"
    "apps/berths/deployment.yaml"
    "apps/berths/secret.yaml"
    "apps/tariffs/configmap.yaml"
    "apps/tariffs/deployment.yaml"
    "apps/tariffs/secret.yaml"
    "cluster/crd-quays.yaml"
    "cluster/namespaces.yaml"
    "cluster/quays.yaml"
    "cluster/rbac.yaml"
    "neuvector/export.json"
    "neuvector/rules/berths-api.yaml"
    "neuvector/rules/tariffs.yaml"
    "neuvector/store-secret.yaml"
    "vault/appbinding.yaml"
    "vault/policies/berths.hcl"
    "vault/policies/tariffs.hcl"
    "vault/unseal-keys.yaml"
    "vault/vaultserver.yaml"
};

/// Patterns for the files that contain keys, as listed in the examples' README.
pub(super) const KEYS: [&str; 2] = ["**/*secret*.yaml", "**/unseal-keys.yaml"];
/// The Secret that the demo changes and restores.
pub(super) const SECRET: &str = "apps/berths/secret.yaml";
/// The original password in that Secret and its replacement.
pub(super) const PASSWORD: (&str, &str) = ("fake-password-november", "fake-password-december");

/// Writes the example cluster's files under `directory`, which must not exist.
pub(super) fn write(directory: &Path) -> Result<()> {
    for (name, content) in FILES {
        let path = directory.join(name);
        let parent = path.parent().unwrap_or(directory);
        std::fs::create_dir_all(parent).map_err(|error| Error::io("create", parent, &error))?;
        std::fs::write(&path, content).map_err(|error| Error::io("write", &path, &error))?;
    }
    Ok(())
}

/// Replaces text in an example file.
pub(super) fn replace(path: &Path, old: &str, new: &str) -> Result<()> {
    let text = std::fs::read_to_string(path).map_err(|error| Error::io("read", path, &error))?;
    std::fs::write(path, text.replace(old, new)).map_err(|error| Error::io("change", path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_example_file_is_built_in() {
        let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples/harbour");
        let entries = walkdir::WalkDir::new(&examples).sort_by_file_name().into_iter();
        let files = entries.map(|entry| entry.unwrap().into_path()).filter(|path| path.is_file());
        let built_in: Vec<_> = FILES.iter().map(|(name, _)| examples.join(name)).collect();
        assert_eq!(files.collect::<Vec<_>>(), built_in);
    }

    #[test]
    fn the_example_secret_contains_the_expected_password() {
        let (_, content) = FILES.iter().find(|(name, _)| *name == SECRET).unwrap();
        assert!(std::str::from_utf8(content).unwrap().contains(PASSWORD.0));
    }
}
