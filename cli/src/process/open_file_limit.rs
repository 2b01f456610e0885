//! Raises a server's open file limit (`RLIMIT_NOFILE`) above the legacy default of 1024.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Upper bound for the limit. Kubeconfig exec plugins inherit it, and some close every possible
/// file descriptor.
const MAX_OPEN_FILES: u64 = 1 << 20;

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
