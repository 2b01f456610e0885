//! Checks the store Secret and the admin API key, and returns the issues to report. Performs no
//! I/O.

use std::collections::BTreeMap;

use agent_neuvector::{Shut, Standing, StoreSecret, Verdict};

use super::items::Installation;
use super::troubles as trouble;
use crate::sources::Trouble;

/// Minimum remaining lifetime of the admin key. Backups stay useful for longer than this, so the
/// key should too.
const KEY_LASTS_SECONDS: u64 = 30 * 24 * 60 * 60;

/// Result of reading the store Secret during a backup.
pub(super) enum Sight {
    Forbidden,
    /// The Secret does not exist or has no keys.
    Absent,
    Read(StoreSecret),
}

/// Result of checking the store Secret.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Judged {
    pub(super) troubles: Vec<Trouble>,
    /// Whether to keep the previous backup's Secret instead, because it may decrypt fields that the
    /// live one cannot.
    pub(super) keeps_last: bool,
}

/// Checks the store Secret. `last` holds the key fingerprints from the previous backup, and
/// `is_needed` is whether this NeuVector version uses a store Secret.
pub(super) fn secret(
    sight: &Sight,
    last: &BTreeMap<String, String>,
    verdict: &Verdict,
    is_needed: bool,
) -> Judged {
    let has = |wanted: Shut| verdict.shut().any(|(_, shut)| shut == wanted);
    let mut all = vec![
        (verdict.is_damaged(), trouble::DAMAGED),
        (has(Shut::OtherBuild), trouble::OTHER_BUILD),
        (!is_needed, trouble::OLD),
    ];
    let is_missed = is_needed || verdict.lacks_a_key();
    let keeps_last = match sight {
        Sight::Forbidden => {
            all.push((is_missed, trouble::SECRET_UNREAD));
            true
        }
        Sight::Absent => {
            let gone =
                if last.is_empty() { trouble::SECRET_MISSING } else { trouble::SECRET_DELETED };
            all.push((is_missed, gone));
            true
        }
        Sight::Read(secret) => {
            let now = Installation::marks_of(secret);
            let is_other =
                last.iter().any(|(number, mark)| now.get(number).is_some_and(|is| is != mark));
            let has_all = last.iter().all(|(number, mark)| now.get(number) == Some(mark));
            all.extend([
                (secret.is_too_short(), trouble::SECRET_SHORT),
                (is_other, trouble::SECRET_REPLACED),
                (verdict.lacks_a_key(), trouble::SECRET_WRONG),
                (has_all && !last.is_empty() && now.len() > last.len(), trouble::SECRET_ROTATED),
                (secret.is_made_by_vendor, trouble::SECRET_ALERT),
            ]);
            !has_all && verdict.lacks_a_key()
        }
    };
    let troubles = all.into_iter().filter(|(is, _)| *is).map(|(_, trouble)| trouble).collect();
    Judged { troubles, keeps_last: keeps_last && !last.is_empty() }
}

/// Returns the issue with the best available admin key and its cause, if any. `now` is in seconds
/// since the Unix epoch.
pub(super) fn admin_key(standing: Option<Standing>, now: u64) -> Option<(Trouble, &'static str)> {
    Some(match standing {
        Some(Standing::Admin(end)) if end.saturating_sub(now) > KEY_LASTS_SECONDS => return None,
        Some(Standing::Admin(_)) => (trouble::ADMIN_KEY_ENDS, "the key expires within 30 days"),
        Some(Standing::Ended) => (trouble::NO_ADMIN_KEY, "the key in admin_key_file has expired"),
        Some(Standing::Lesser) => (
            trouble::NO_ADMIN_KEY,
            "the key in admin_key_file does not have the admin role (fedAdmin on a primary \
             cluster)",
        ),
        Some(Standing::Unknown) => {
            (trouble::NO_ADMIN_KEY, "NeuVector does not recognize the key in admin_key_file")
        }
        None => (trouble::NO_ADMIN_KEY, "admin_key_file is not set in agent.toml"),
    })
}
