//! How many files a server may have open: as many as it was given, and not the 1024 that shells and services begin
//! with for the sake of old programs.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Programs that a kubeconfig names inherit the limit, and some close each file that there may be.
const MOST: u64 = 1 << 20;

/// Raises the soft limit to the hard one; gives what it is then.
pub fn raise() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let (now, most) = (current.unwrap_or(u64::MAX), maximum.unwrap_or(u64::MAX).min(MOST));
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
