//! Raises a finding when the agent's disk is too full to encrypt a backup. Otherwise, the
//! coordinators would notice only much later that backups have stopped.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use proto::v1;

use crate::backup_error::BackupError;
use crate::finding_kinds::AGENT_DISK_FULL;

/// Increase in free space at which the disk no longer counts as full. If a tenth of the earlier
/// free space is more, that applies instead.
const FREED_BYTES_MIN: u64 = 16 << 20;

/// Tracks whether backups are failing because the disk that holds the state directory is full.
pub(crate) struct AgentDiskMonitor {
    directory: PathBuf,
    /// Free bytes after the last backup that failed for lack of space, or `None` if the disk is not
    /// full.
    free_bytes_at_failure: Mutex<Option<u64>>,
}

impl AgentDiskMonitor {
    pub(crate) const fn under(directory: PathBuf) -> Self {
        Self { directory, free_bytes_at_failure: Mutex::new(None) }
    }

    /// Records the result of a backup.
    pub(crate) fn record_result(&self, ended: &Result<v1::Point, BackupError>) {
        let free_bytes_at_failure = match ended {
            Ok(_) => None,
            Err(error) if error.is_local_disk_full() => {
                Some(free_bytes(&self.directory).unwrap_or_default())
            }
            // Other errors reveal nothing about the disk.
            Err(_) => return,
        };
        *self.free_bytes_at_failure.lock().unwrap_or_else(PoisonError::into_inner) =
            free_bytes_at_failure;
    }

    /// Returns the finding while the disk is full.
    pub(crate) fn finding(&self) -> Option<v1::Finding> {
        let mut free_bytes_at_failure =
            self.free_bytes_at_failure.lock().unwrap_or_else(PoisonError::into_inner);
        let has_room =
            |then| free_bytes(&self.directory).is_ok_and(|now| has_freed_space(then, now));
        if free_bytes_at_failure.is_some_and(has_room) {
            *free_bytes_at_failure = None;
        }
        free_bytes_at_failure.map(|_| {
            let message =
                "the last backup failed and was discarded because the agent's disk is full";
            backup::source::findings::raise(&AGENT_DISK_FULL, "", message)
        })
    }
}

/// Returns the free bytes available to non-root users.
fn free_bytes(directory: &Path) -> std::io::Result<u64> {
    let space = rustix::fs::statvfs(directory)?;
    Ok(space.f_bavail.saturating_mul(space.f_frsize))
}

/// Returns whether enough space has been freed since a failed backup for another one to fit.
const fn has_freed_space(free_bytes_at_failure: u64, free_now: u64) -> bool {
    let part = free_bytes_at_failure / 10;
    let more = if part > FREED_BYTES_MIN { part } else { FREED_BYTES_MIN };
    free_now >= free_bytes_at_failure.saturating_add(more)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_recovers_once_enough_space_is_freed() {
        const MIB: u64 = 1 << 20;
        for (then, now, expected) in [
            (0, 0, false),
            (0, 15 * MIB, false),
            (0, 16 * MIB, true),
            (1000 * MIB, 1050 * MIB, false),
            (1000 * MIB, 1100 * MIB, true),
        ] {
            assert_eq!(has_freed_space(then, now), expected, "{then} {now}");
        }
    }
}
