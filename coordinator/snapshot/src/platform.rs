//! Page cache control, which differs between Linux and macOS.

use std::fs::File;
use std::path::Path;

/// Reopens a synced file so that reads come from the disk instead of the page cache. This is best
/// effort: the kernel may still serve them from memory.
pub fn reopen_from_disk(synced: File, path: &Path) -> std::io::Result<File> {
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(&synced, 0, None, rustix::fs::Advice::DontNeed);
    drop(synced);
    let file = File::open(path)?;
    // Increase readahead, so that I/O overlaps with processing.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Sequential);
    #[cfg(target_os = "macos")]
    let _ = rustix::fs::fcntl_nocache(&file, true);
    Ok(file)
}
