//! Remembers when each name first appeared in a backup, to tell the deletion of short-lived items from
//! an accident. A name without an entry is old. Performs no I/O.

use std::collections::{BTreeMap, HashSet};

use backup::items::records::needs_full_restore;
use bundle::Item;
use serde::{Deserialize, Serialize};

use super::transition::{ItemChange, SourceTransition};

const DAY_MILLIS: u64 = 86_400_000;
/// How long the name of a deleted item is remembered if the item was old.
const OLD_NAME_MILLIS: u64 = 90 * DAY_MILLIS;
/// The age from which the deletion of a transit key or a CA is a loss.
const KEY_MILLIS: u64 = 7 * DAY_MILLIS;
const NAMES_MAX: usize = 20_000;

/// The ages of a source's young items, and its deleted old ones, which stay old if they return.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NameAges {
    /// For each name, when it first appeared, and when it was deleted. Either is 0 if unknown.
    names: BTreeMap<u64, (u64, u64)>,
    /// Whether the last backup had all of the source's items. Otherwise, an added item may be old.
    pub(super) was_complete: bool,
    /// Until this time, an added item may be an old one whose name did not fit into `names`.
    unknown_until_ms: u64,
}

/// Returns whether a name that appeared at `first_ms` is still young. Objects take longer than files
/// to settle, because preview environments live for days.
fn is_short(step: &SourceTransition<'_>, first_ms: u64) -> bool {
    let days = if step.rules.objects.is_some() { 7 } else { 1 };
    first_ms > 0 && step.at_ms.saturating_sub(first_ms) < days * DAY_MILLIS
}

impl NameAges {
    pub(super) fn is_young(&self, step: &SourceTransition<'_>, item: &Item) -> bool {
        match u64::try_from(item.modified.seconds) {
            // The record of a transit key has its creation time.
            Ok(created @ 1..) if needs_full_restore(item) => {
                step.at_ms.saturating_sub(created.saturating_mul(1000)) < KEY_MILLIS
            }
            _ => self.names.get(&step.name(item)).is_some_and(|it| is_short(step, it.0)),
        }
    }

    /// Records a step. Returns the names of the removed items whose removal is routine.
    pub(super) fn record(
        &mut self,
        step: &SourceTransition<'_>,
        changes: &[ItemChange<'_>],
    ) -> HashSet<u64> {
        let deleted = changes.iter().filter(|it| it.new.is_none()).filter_map(|it| it.old);
        let routine = deleted.filter(|item| step.is_temporary(item) || self.is_young(step, item));
        let routine = routine.map(|item| step.name(item)).collect();

        let is_known = self.was_complete && step.at_ms >= self.unknown_until_ms;
        let starts_listing = std::cell::LazyCell::new(|| step.starts_listing());
        for change in changes {
            match (change.old, change.new) {
                (Some(old), None) => self.names.entry(step.name(old)).or_default().1 = step.at_ms,
                (None, Some(new)) => {
                    // An object's modification time is when it was created.
                    let created = u64::try_from(new.modified.seconds)
                        .ok()
                        .filter(|_| step.rules.objects.is_some());
                    let first_ms = if is_known {
                        step.appeared_ms
                    } else {
                        created.unwrap_or(0).saturating_mul(1000)
                    };
                    let first_ms = match needs_full_restore(new) {
                        false => first_ms,
                        true if first_ms == 0 || *starts_listing => 0,
                        // Names are young for a day, and keys for longer.
                        true => first_ms + KEY_MILLIS - DAY_MILLIS,
                    };
                    self.names.entry(step.name(new)).or_insert((first_ms, 0)).1 = 0;
                }
                _ => {}
            }
        }
        self.forget(step);
        routine
    }

    fn forget(&mut self, step: &SourceTransition<'_>) {
        self.names.retain(|_, &mut (first_ms, deleted_ms)| match deleted_ms {
            0 => is_short(step, first_ms),
            _ if is_short(step, first_ms) => false,
            _ => step.at_ms.saturating_sub(deleted_ms) < OLD_NAME_MILLIS,
        });
        if self.names.len() <= NAMES_MAX {
            return;
        }
        // The names in use go first, and become old.
        let rank = |&(first_ms, deleted_ms): &(u64, u64)| (deleted_ms, first_ms);
        let mut all: Vec<_> = std::mem::take(&mut self.names).into_iter().collect();
        all.sort_by_key(|(_, times)| rank(times));
        self.names = all.split_off(all.len() - NAMES_MAX).into_iter().collect();
        if all.last().is_some_and(|(_, times)| times.1 > 0) {
            self.unknown_until_ms = step.at_ms + step.config.window_millis();
        }
    }
}
