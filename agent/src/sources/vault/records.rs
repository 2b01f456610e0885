//! What a point says of a Vault's mounts and secrets: names, versions and times, never values. Pure.

use agent_archive::Product;
use agent_archive::vault::{Catalog, Mount, Outline, Secret};
use proto_types::count;

use crate::archives::Record;

/// Of the Vault as a whole.
pub(super) fn about(outline: &Outline) -> String {
    format!("Vault, opened by {} of generation {}", outline.seal, outline.short_generation())
}

pub(super) fn of_secret(secret: &Secret) -> Record {
    let about = match secret.versions_text() {
        _ if secret.kv_version == 1 => "secret".to_owned(),
        versions if versions.is_empty() => "secret without versions".to_owned(),
        versions => format!("secret, versions {versions}"),
    };
    Record { of: Some(Product::Vault), about, mark: secret.mark, modified_ms: secret.updated_ms }
}

fn of_mount(mount: &Mount) -> Record {
    let (about, mark) = match mount.kv_version {
        // Its secrets speak for themselves.
        Some(version) => (format!("mount of kv version {version}"), mount.mark),
        None if mount.is_restless() => (format!("mount of {}", mount.engine), Default::default()),
        None => {
            (format!("mount of {}, {}", mount.engine, count(mount.entries, "item")), mount.mark)
        }
    };
    Record { of: Some(Product::Vault), about, mark, modified_ms: None }
}

/// By their paths in Vault.
pub(super) fn all(catalog: &Catalog) -> impl Iterator<Item = (&str, Record)> {
    let mounts = catalog.mounts.iter().map(|mount| (mount.path.as_str(), of_mount(mount)));
    mounts.chain(catalog.secrets.iter().map(|(path, secret)| (path.as_str(), of_secret(secret))))
}
