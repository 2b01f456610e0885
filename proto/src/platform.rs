//! Socket path limits and process information, which differ between Linux and macOS.

use std::path::{Path, PathBuf};

/// Capacity of `sun_path`, excluding the terminating NUL.
pub(crate) const SOCKET_PATH_BYTES_MAX: usize = if cfg!(target_os = "linux") { 107 } else { 103 };

/// Returns the path of an entry that describes this process, as in proc(5). macOS has none.
pub(crate) fn process_entry(name: &str) -> Option<PathBuf> {
    cfg!(target_os = "linux").then(|| Path::new("/proc/self").join(name))
}
