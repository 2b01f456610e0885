//! The disk operations that only Linux has. Coordinators run only there, but the CLI links this
//! package on macOS too.
#![cfg_attr(not(target_os = "linux"), allow(unused_variables))]

use std::fs::File;
use std::io;

/// Syncs the whole file system that contains `directory`.
pub(super) fn sync_file_system(directory: &File) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return Ok(rustix::fs::syncfs(directory)?);
    #[cfg(not(target_os = "linux"))]
    Err(io::ErrorKind::Unsupported.into())
}

/// Asks the kernel to drop a file from the page cache.
pub(super) fn evict_from_cache(file: &File) {
    // On `DONTNEED`, Linux starts writing dirty pages and drops only the clean ones
    // (mm/fadvise.c). `None` extends the range to the end of the file.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
}
