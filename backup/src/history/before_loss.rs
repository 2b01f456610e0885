//! Finds the last backup from before a set of items was lost. Performs no I/O.

use proto_types::Sequence;

use super::BackupItems;

/// Items deleted within this time of the rest are treated as part of the loss, not as deleted on
/// purpose.
const LOSS_WINDOW_MILLIS: u64 = 60_000;

/// Returns the newest backup that has any of the items, given backups newest first. Prefers a
/// slightly older one that has more, because a backup follows each deletion within seconds.
pub fn last_before_loss(seen: &[BackupItems]) -> Option<Sequence> {
    let backups =
        seen.iter().map(|of| (of.info.sequence, of.info.taken_ms.as_millis(), of.items.len()));
    of_counts(backups)
}

fn of_counts(backups: impl Iterator<Item = (Sequence, u64, usize)>) -> Option<Sequence> {
    let mut backups = backups.peekable();
    let mut lost_at = None;
    while let Some((_, taken, _)) = backups.next_if(|(.., items)| *items == 0) {
        lost_at = Some(taken);
    }
    let mut best = backups.next()?;
    for older in backups {
        let is_of_fall =
            lost_at.is_some_and(|lost_at| lost_at.saturating_sub(best.1) <= LOSS_WINDOW_MILLIS);
        if older.2 <= best.2 || !is_of_fall {
            break;
        }
        best = older;
    }
    Some(best.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_taken_during_gradual_deletion_are_skipped() {
        for (seconds_and_items, expected) in [
            (&[(900, 0), (800, 0), (798, 2), (795, 7), (100, 9), (50, 3)][..], Some(4)),
            // Two items were deleted long before the rest.
            (&[(800, 0), (300, 7), (100, 9)], Some(1)),
            // No backup recorded the loss.
            (&[(800, 7), (799, 9)], Some(0)),
            (&[(800, 0)], None),
        ] {
            let backups = seconds_and_items.iter().zip(0..);
            let backups =
                backups.map(|((at, items), number)| (Sequence::new(number), at * 1000, *items));
            assert_eq!(of_counts(backups), expected.map(Sequence::new), "{seconds_and_items:?}");
        }
    }
}
