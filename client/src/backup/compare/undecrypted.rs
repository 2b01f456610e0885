//! Describes the backups whose Vault snapshot the agent could not decrypt, as after a rekey. They list no
//! secrets, but the snapshot's own keys can still restore them. Performs no I/O.

use backup::store::BackupInfo;
use backup::text::escape::plain;
use backup::timeline::{Timeline, UndecryptedPeriod};

/// Consecutive backups in which a source is undecrypted.
pub(crate) struct UndecryptedBackups<'a> {
    pub(crate) source: &'a str,
    pub(crate) oldest: &'a BackupInfo,
    pub(crate) newest: &'a BackupInfo,
}

impl<'a> UndecryptedBackups<'a> {
    pub(crate) fn of(timeline: &'a Timeline, period: &UndecryptedPeriod<'a>) -> Self {
        let [newest, oldest] =
            [period.places.start(), period.places.end()].map(|at| &timeline.backups[*at].info);
        Self { source: period.source, oldest, newest }
    }

    /// States the problem, as the start of a sentence.
    pub(crate) fn cause(&self) -> String {
        let backups = match self.oldest.sequence == self.newest.sequence {
            true => self.newest.id().to_string(),
            false => format!("{} to {}", self.oldest.id(), self.newest.id()),
        };
        plain(&format!("the agent could not decrypt source {} in {backups}", self.source))
    }

    /// Says how to restore an item from these backups.
    pub(crate) fn advice(&self) -> String {
        let earlier = match self.oldest.sequence == self.newest.sequence {
            true => String::new(),
            false => format!(
                ". If that backup lacks it, try the earlier ones, back to {}",
                self.oldest.id()
            ),
        };
        plain(&format!(
            "select the item with --include and --backup {}. Unless another backup has that snapshot's \
             unseal keys, pass them with --vault-keys, or its seal key with a --seal-* flag{earlier}",
            self.newest.id()
        ))
    }

    /// Returns the warning for a result that lacks the items of these backups.
    pub(crate) fn warning(&self) -> String {
        format!(
            "{}, so the items and versions of that time are unknown. To see them, run `strongroom vault list {}`. To restore such an item, {}",
            self.cause(),
            plain(&self.newest.id().to_string()),
            self.advice()
        )
    }
}

/// Returns a warning for each undecrypted period that `matters`. A source that is never decrypted has no
/// items in any backup, and gets none.
pub(crate) fn warnings(
    timeline: &Timeline,
    matters: impl Fn(&UndecryptedPeriod<'_>) -> bool,
) -> Vec<String> {
    let is_temporary = |period: &UndecryptedPeriod<'_>| {
        let beside = [period.places.start().checked_sub(1), Some(period.places.end() + 1)];
        let mut beside = beside.into_iter().filter_map(|place| timeline.backups.get(place?));
        beside.any(|backup| backup.source_status(period.source).is_some())
    };
    let periods = timeline.undecrypted_periods();
    let periods = periods.iter().filter(|period| is_temporary(period) && matters(period));
    periods.map(|period| UndecryptedBackups::of(timeline, period).warning()).collect()
}
