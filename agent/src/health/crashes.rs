//! Counts the processes that died during a backup, because such a process cannot report its failure.
//!
//! The count is the length of a file in the state directory, which outlives a container's restart.
//! Setting a length is atomic, and works on a full disk. While the agent works, the file already
//! counts this process, so nothing has to run when it is killed.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use proto_types::lock;

const FILE: &str = "crashes";
/// The number of crashes that raises a finding. A reboot or a node failure causes fewer.
pub(crate) const CRASH_LOOP_MIN: u64 = 3;

/// The number of crashes since the last backup of all sources.
pub(crate) struct CrashCounter {
    path: PathBuf,
    /// The earlier crashes, and whether the end of this process would be another.
    state: Mutex<(u64, bool)>,
}

impl CrashCounter {
    pub(crate) fn load(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let crashes = std::fs::metadata(&path).map_or(0, |file| file.len().min(CRASH_LOOP_MIN));
        Self { path, state: Mutex::new((crashes, false)) }
    }

    pub(crate) fn is_looping(&self) -> bool {
        lock(&self.state).0 >= CRASH_LOOP_MIN
    }

    /// Sets whether the end of this process would count as a crash.
    pub(crate) fn set_working(&self, is_working: bool) {
        self.update(|state| state.1 = is_working);
    }

    pub(crate) fn reset(&self) {
        self.update(|state| state.0 = 0);
    }

    fn update(&self, change: impl FnOnce(&mut (u64, bool))) {
        let mut state = lock(&self.state);
        let before = *state;
        change(&mut state);
        if *state == before {
            return;
        }
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&self.path);
        if let Err(error) = file.and_then(|file| file.set_len(state.0 + u64::from(state.1))) {
            tracing::warn!(%error, "cannot update the crash counter in the state directory");
        }
    }
}
