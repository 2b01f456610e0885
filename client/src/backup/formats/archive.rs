//! Opens Vault and Consul snapshot files, and matches the paths in them.

use std::path::Path;

use backup::text::escape;
use vault_format::{ArchiveError, Product, Snapshot};

use crate::{Error, Result};

/// Returns the command that lists `snapshot`, which is the file or backup that the user passed.
pub fn list_command(product: Product, snapshot: &Path) -> String {
    let product = product.name().to_lowercase();
    let snapshot = proto_types::shell::quoted(&snapshot.to_string_lossy());
    escape::plain(&format!("strongroom {product} list {snapshot}"))
}

/// Returns a function that converts a flaw in the file at `path` into an error.
pub fn flaw_to_error(path: &Path) -> impl Fn(ArchiveError) -> Error {
    move |flaw| {
        Error::new(flaw.code(), format!("{}: {flaw}", escape::path(path)))
            .with_remedy(flaw.remedy())
    }
}

/// Opens a snapshot file and verifies its checksums.
pub fn open(path: &Path) -> Result<Snapshot> {
    source_http::open_file(path).map_err(flaw_to_error(path))
}

/// Returns whether `name` equals `folder` or is a path below it.
pub fn is_within(name: &[u8], folder: &str) -> bool {
    let folder = folder.trim_matches('/').as_bytes();
    folder.is_empty()
        || name.strip_prefix(folder).is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
}
