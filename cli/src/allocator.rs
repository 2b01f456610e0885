//! Selects mimalloc on Linux, and tunes it by re-executing the process with its options set.
//!
//! By default, mimalloc keeps freed pages for a second and requests transparent huge pages. That
//! doubles the peak memory of an agent in a large cluster and of a history search, and clearing the
//! pages took a sixth of the CPU time of a Kubernetes restore. A re-exec is needed because mimalloc
//! reads its options from the environment before `main` runs.

use std::os::unix::process::CommandExt;
use std::process::Command;

#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Disables huge pages and purges freed pages after 100 ms, which is long enough for bulk transfers
/// to reuse their buffers.
const OPTIONS: [(&str, &str); 2] = [("MIMALLOC_PURGE_DELAY", "100"), ("MIMALLOC_ALLOW_THP", "0")];

/// Re-executes the process (keeping its PID) with the options set, unless one is already set. If
/// that fails, the process continues and uses more memory.
pub(crate) fn reexec_with_options() {
    if !cfg!(target_os = "linux")
        || OPTIONS.iter().any(|(name, _)| std::env::var_os(name).is_some())
    {
        return;
    }
    let mut arguments = std::env::args_os();
    let Some(name) = arguments.next() else { return };
    let Ok(program) = std::env::current_exe() else { return };
    // If the dynamic loader was invoked explicitly, `current_exe` is the loader.
    if program.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"ld-")) {
        return;
    }
    // `exec` returns only on failure.
    let _ = Command::new(program).arg0(name).args(arguments).envs(OPTIONS).exec();
}
