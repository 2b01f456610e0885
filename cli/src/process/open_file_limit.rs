//! Raises the open file limit (`RLIMIT_NOFILE`), whose default is 1024 on Linux and 256 on macOS.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::platform::MAX_OPEN_FILES;

/// Raises the soft limit to the hard limit, within the upper bound, and returns the resulting
/// limit.
pub fn raise() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let (now, most) =
        (current.unwrap_or(u64::MAX), maximum.unwrap_or(u64::MAX).min(MAX_OPEN_FILES));
    if now >= most {
        return now;
    }
    match setrlimit(Resource::Nofile, Rlimit { current: Some(most), maximum }) {
        Ok(()) => most,
        Err(error) => {
            tracing::warn!(%error, "cannot raise the open file limit above {now}");
            now
        }
    }
}
