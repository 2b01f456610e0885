//! Decision tables for a missing, invalid or replaced cluster key. Performs no I/O.

use super::KekChange;

/// State of the stored key, without the key itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KekPresence {
    /// No key is stored.
    Missing,
    /// The data is too short, damaged, or not a KEK.
    Unusable,
    /// A valid KEK.
    Present,
}

/// Action to take when the agent starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KekStartupAction {
    /// Use the stored key.
    Use,
    /// Use the prepared key, because the current one is lost. The newest backup may already be
    /// wrapped with it.
    UsePrepared,
    /// Generate a new key.
    Make(KekChange),
    /// Fail, because no key was ever created here. Only `strongroom agent init` creates the first
    /// key, and the directory is probably wrong.
    NeverMade,
}

pub(crate) const fn at_start(
    current: KekPresence,
    is_prepared: bool,
    used_before: bool,
) -> KekStartupAction {
    match (current, is_prepared, used_before) {
        (KekPresence::Present, _, _) => KekStartupAction::Use,
        (_, true, _) => KekStartupAction::UsePrepared,
        (KekPresence::Unusable, false, _) => KekStartupAction::Make(KekChange::Replaced),
        (KekPresence::Missing, false, true) => KekStartupAction::Make(KekChange::Created),
        (KekPresence::Missing, false, false) => KekStartupAction::NeverMade,
    }
}

/// Action to take before each backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KekRefreshAction {
    /// The key is unchanged.
    Keep,
    /// Adopt the stored key.
    TakeOver(KekChange),
    /// Generate a new key.
    Make(KekChange),
}

pub(super) const fn before_backup(
    current: KekPresence,
    is_the_one_in_use: bool,
) -> KekRefreshAction {
    match (current, is_the_one_in_use) {
        (KekPresence::Present, true) => KekRefreshAction::Keep,
        (KekPresence::Present, false) => KekRefreshAction::TakeOver(KekChange::ByHand),
        (KekPresence::Missing, _) => KekRefreshAction::Make(KekChange::Created),
        (KekPresence::Unusable, _) => KekRefreshAction::Make(KekChange::Replaced),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_secret_at_start_and_before_a_backup() {
        use KekPresence::{Missing, Present, Unusable};
        for (current, prepared, used, expected) in [
            (Present, false, true, KekStartupAction::Use),
            (Present, true, true, KekStartupAction::Use),
            (Present, false, false, KekStartupAction::Use),
            (Missing, true, true, KekStartupAction::UsePrepared),
            (Unusable, true, true, KekStartupAction::UsePrepared),
            (Missing, false, true, KekStartupAction::Make(KekChange::Created)),
            (Unusable, false, true, KekStartupAction::Make(KekChange::Replaced)),
            (Unusable, false, false, KekStartupAction::Make(KekChange::Replaced)),
            (Missing, false, false, KekStartupAction::NeverMade),
        ] {
            assert_eq!(
                at_start(current, prepared, used),
                expected,
                "{current:?} {prepared} {used}"
            );
        }
        for (current, same, expected) in [
            (Present, true, KekRefreshAction::Keep),
            (Present, false, KekRefreshAction::TakeOver(KekChange::ByHand)),
            (Missing, false, KekRefreshAction::Make(KekChange::Created)),
            (Unusable, false, KekRefreshAction::Make(KekChange::Replaced)),
        ] {
            assert_eq!(before_backup(current, same), expected, "{current:?} {same}");
        }
    }
}
