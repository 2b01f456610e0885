//! Thresholds for deciding that a source was emptied, and for finding the last backup with its
//! content. Performs no I/O.

/// Losing fewer items than this is a normal change, unless none remain.
const LOST_MIN: u64 = 5;
/// Comparison window. Emptying takes time, and change-triggered backups see it in steps.
const WINDOW_MILLIS: u64 = 3_600_000;
/// A backup with at least this percentage of the peak count is considered full.
const FULL_PERCENT: u64 = 95;

/// The item count of one backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ItemCountSample {
    pub(crate) point: u64,
    /// When the count was observed.
    pub(crate) at_millis: u64,
    pub(crate) items: u64,
}

/// Returns whether a drop from `held` to `left` items is abnormal. A part counts only if it is
/// completely emptied, because directories vary more than whole sources.
pub(crate) const fn is_loss(held: u64, left: u64, is_part: bool) -> bool {
    let lost = held.saturating_sub(left);
    let is_large = lost >= LOST_MIN;
    if left == 0 { lost > 0 && (is_large || !is_part) } else { !is_part && is_large && lost > left }
}

/// Returns whether more than half of the bytes are gone.
pub(crate) const fn is_loss_of_bytes(held: u64, left: u64) -> bool {
    left < held.div_ceil(2)
}

/// Returns whether two item counts are about the same.
pub(crate) fn is_close(a: u64, b: u64) -> bool {
    let (less, more) = (a.min(b), a.max(b));
    less * 100 >= more * FULL_PERCENT
}

/// Adds the newest count to the history. If `is_lost` returns `true` for the peak count, returns
/// the last full backup.
pub(crate) fn track_count(
    seen: &mut Vec<ItemCountSample>,
    now: ItemCountSample,
    is_lost: impl Fn(u64) -> bool,
) -> Option<ItemCountSample> {
    // Always keep the preceding count, however old it is.
    let old = |held: &ItemCountSample| now.at_millis.saturating_sub(held.at_millis) > WINDOW_MILLIS;
    let last = seen.pop();
    seen.retain(|held| !old(held));
    seen.extend(last);
    let most = seen.iter().map(|held| held.items).max().unwrap_or(0);
    if is_lost(most) {
        let is_full = |held: &&ItemCountSample| is_close(held.items, most);
        let full = seen.iter().rev().find(is_full).copied();
        *seen = vec![now];
        return full;
    }
    // A count that is no higher than a newer one is never needed.
    seen.retain(|held| held.items > now.items);
    seen.push(now);
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn emptied_requires_losing_all_or_most_items() {
        for (held, left, source, part) in [
            (1, 0, true, false),
            (2, 0, true, false),
            (12, 0, true, true),
            (12, 1, true, false),
            (100, 49, true, false),
            (100, 50, false, false),
            (10, 9, false, false),
            (4, 1, false, false),
            (0, 0, false, false),
            (5, 90, false, false),
        ] {
            assert_eq!(is_loss(held, left, false), source, "{held} {left}");
            assert_eq!(is_loss(held, left, true), part, "{held} {left} of a part");
        }
    }

    #[test]
    fn emptied_in_steps_names_last_full_backup() {
        const MINUTE: u64 = 60_000;
        let follow_all = |points: &[(u64, u64)]| {
            let mut seen = Vec::new();
            let mut found = Vec::new();
            for (number, (minutes, items)) in (1..).zip(points) {
                let now =
                    ItemCountSample { point: number, at_millis: minutes * MINUTE, items: *items };
                let full = track_count(&mut seen, now, |most| is_loss(most, *items, false));
                found.extend(full.map(|full| (number, full.point)));
            }
            found
        };
        // A small change shortly before the loss does not cause an older backup to be named.
        let steps = [(0, 151), (1, 150), (2, 90), (2, 76), (3, 40), (4, 0)];
        assert_eq!(follow_all(&steps), [(5, 2), (6, 5)]);
        // Nightly backups: a sudden loss, then a slow decline over days.
        assert_eq!(follow_all(&[(0, 9), (1440, 0), (2880, 0)]), [(2, 1)]);
        assert_eq!(follow_all(&[(0, 100), (1440, 60), (2880, 40), (4320, 21)]), []);
    }
}
