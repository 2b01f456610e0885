//! Decision tables for a missing, invalid or replaced cluster key. Performs no I/O.

use super::Change;

/// State of the stored key, without the key itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// No key is stored.
    Missing,
    /// The data is too short, damaged, or not a KEK.
    Unusable,
    /// A valid KEK.
    There,
}

/// Action to take when the agent starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// Use the stored key.
    Use,
    /// Use the prepared key, because the current one is lost. The newest backup may already be
    /// wrapped with it.
    UsePrepared,
    /// Generate a new key.
    Make(Change),
    /// Fail, because no key was ever created here. Only `strongroom agent init` creates the first
    /// key, and the directory is probably wrong.
    NeverMade,
}

pub(crate) const fn at_start(current: Presence, is_prepared: bool, used_before: bool) -> Start {
    match (current, is_prepared, used_before) {
        (Presence::There, _, _) => Start::Use,
        (_, true, _) => Start::UsePrepared,
        (Presence::Unusable, false, _) => Start::Make(Change::Replaced),
        (Presence::Missing, false, true) => Start::Make(Change::Created),
        (Presence::Missing, false, false) => Start::NeverMade,
    }
}

/// Action to take before each backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Look {
    /// The key is unchanged.
    Keep,
    /// Adopt the stored key.
    TakeOver(Change),
    /// Generate a new key.
    Make(Change),
}

pub(super) const fn before_backup(current: Presence, is_the_one_in_use: bool) -> Look {
    match (current, is_the_one_in_use) {
        (Presence::There, true) => Look::Keep,
        (Presence::There, false) => Look::TakeOver(Change::ByHand),
        (Presence::Missing, _) => Look::Make(Change::Created),
        (Presence::Unusable, _) => Look::Make(Change::Replaced),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_secret_at_start_and_before_a_backup() {
        use Presence::{Missing, There, Unusable};
        for (current, prepared, used, expected) in [
            (There, false, true, Start::Use),
            (There, true, true, Start::Use),
            (There, false, false, Start::Use),
            (Missing, true, true, Start::UsePrepared),
            (Unusable, true, true, Start::UsePrepared),
            (Missing, false, true, Start::Make(Change::Created)),
            (Unusable, false, true, Start::Make(Change::Replaced)),
            (Unusable, false, false, Start::Make(Change::Replaced)),
            (Missing, false, false, Start::NeverMade),
        ] {
            assert_eq!(
                at_start(current, prepared, used),
                expected,
                "{current:?} {prepared} {used}"
            );
        }
        for (current, same, expected) in [
            (There, true, Look::Keep),
            (There, false, Look::TakeOver(Change::ByHand)),
            (Missing, false, Look::Make(Change::Created)),
            (Unusable, false, Look::Make(Change::Replaced)),
        ] {
            assert_eq!(before_backup(current, same), expected, "{current:?} {same}");
        }
    }
}
