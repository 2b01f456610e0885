//! Limits how much of a cluster's data the leader reads back, because bucket traffic costs money.

/// Bytes per millisecond that one cluster may read from a bucket: about 690 MB a day.
const BUCKET_BYTES_PER_MS: u64 = 8;
/// Reading from a coordinator's disk costs this many times less.
const DISK_DISCOUNT: u64 = 32;
/// The cost of a request, however small the bundle is.
const REQUEST_BYTES: u64 = 16 << 10;
const HOUR_MS: u64 = 3_600_000;
/// Pruning may use the budget of this many hours ahead.
const PRUNE_BURST_MS: u64 = 12 * HOUR_MS;
/// Routine checks use only a small part of it, so that they never delay pruning by much.
const CHECK_BURST_MS: u64 = HOUR_MS / 6;
/// However large a cluster is, it is pruned at least once a day.
const DEBT_MAX_MS: u64 = PRUNE_BURST_MS + 24 * HOUR_MS;

/// A leaky bucket for one cluster. Times are monotonic milliseconds.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ReadBudget {
    spent_until_ms: u64,
}

impl ReadBudget {
    pub(super) fn allows_pruning(self, now_ms: u64) -> bool {
        self.spent_until_ms <= now_ms + PRUNE_BURST_MS
    }

    pub(super) fn allows_checking(self, now_ms: u64) -> bool {
        self.spent_until_ms <= now_ms + CHECK_BURST_MS
    }

    pub(super) fn spend(&mut self, now_ms: u64, bytes: u64, from_bucket: bool) {
        let rate = BUCKET_BYTES_PER_MS * if from_bucket { 1 } else { DISK_DISCOUNT };
        let until_ms = self.spent_until_ms.max(now_ms) + bytes.max(REQUEST_BYTES) / rate;
        self.spent_until_ms = until_ms.min(now_ms + DEBT_MAX_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_clusters_never_wait_and_large_ones_prune_daily() {
        let mut small = ReadBudget::default();
        (0..30).for_each(|_| small.spend(0, 10 << 20, true));
        assert!(small.allows_pruning(0) && !small.allows_checking(0));

        let mut large = ReadBudget::default();
        large.spend(0, 1 << 40, true);
        assert!(!large.allows_pruning(24 * HOUR_MS - 1) && large.allows_pruning(24 * HOUR_MS));
    }
}
