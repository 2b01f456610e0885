//! Debounces changes into backups. A backup starts shortly after the last change, and a bounded
//! time after the first, so one change is unprotected for only seconds and a burst creates few
//! backups.

/// Quiet period that groups related changes into one backup.
const QUIET_MILLIS: u64 = 500;
/// Maximum delay after the first change, so that a burst cannot postpone the backup indefinitely.
const DELAY_MAX_MILLIS: u64 = 4000;

/// Changes that are not backed up yet, with monotonic times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DebouncedChanges {
    /// Time of the first change, in milliseconds.
    pub(crate) first: u64,
    /// Time of the last change, in milliseconds.
    pub(crate) last: u64,
}

impl DebouncedChanges {
    /// Records another change.
    pub(crate) fn with_change(before: Option<Self>, now: u64) -> Self {
        Self { first: before.map_or(now, |pending| pending.first), last: now }
    }

    /// Returns the milliseconds until the backup is due, or 0 if it is due now.
    pub(crate) fn wait(self, now: u64) -> u64 {
        let due = (self.last + QUIET_MILLIS).min(self.first + DELAY_MAX_MILLIS);
        due.saturating_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_changes_are_debounced_with_bounded_delay() {
        let one = DebouncedChanges::with_change(None, 1000);
        assert_eq!(one.wait(1000), 500);
        assert_eq!(one.wait(1400), 100);
        assert_eq!(one.wait(9000), 0);
        let two = DebouncedChanges::with_change(Some(one), 1400);
        assert_eq!(two, DebouncedChanges { first: 1000, last: 1400 });
        assert_eq!(two.wait(1400), 500);
        // A change every 100 ms for 20 s is backed up every 4 s or so.
        let (mut pending, mut backups) = (None, 0);
        for now in (0..20_000).step_by(100) {
            if pending.is_some_and(|pending: DebouncedChanges| pending.wait(now) == 0) {
                pending = None;
                backups += 1;
            }
            pending = Some(DebouncedChanges::with_change(pending, now));
        }
        assert_eq!(backups, 4);
    }
}
