//! Socket path limits and process information, which differ between Linux and macOS.

use std::path::{Path, PathBuf};

/// Capacity of `sun_path`, excluding the terminating NUL.
pub(crate) const SOCKET_PATH_BYTES_MAX: usize = if cfg!(target_os = "linux") { 107 } else { 103 };

/// Returns the path of an entry that describes this process, as in proc(5). macOS has none.
pub(crate) fn process_entry(name: &str) -> Option<PathBuf> {
    cfg!(target_os = "linux").then(|| Path::new("/proc/self").join(name))
}

/// Returns the CPU seconds, resident bytes, virtual bytes, threads, open files and open file limit
/// of this process.
#[cfg(target_os = "linux")]
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
pub(crate) fn process_usage() -> [Option<u64>; 6] {
    let it = metrics_process::collector::collect();
    let cpu = it.cpu_seconds_total.map(|seconds| seconds as u64);
    [cpu, it.resident_memory_bytes, it.virtual_memory_bytes, it.threads, it.open_fds, it.max_fds]
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn process_usage() -> [Option<u64>; 6] {
    [None; 6]
}
