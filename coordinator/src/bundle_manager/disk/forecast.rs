//! Forecasts from samples when a shrinking resource will be exhausted.
//!
//! The sampled period is split into five parts and the median rate is used, so that a one-time
//! jump, such as copying or deleting a large file, is ignored.

const PARTS: u64 = 5;
/// Minimum sampled period for a forecast.
const HISTORY_MIN_MS: u64 = 5 * HOUR_MS;
/// A forecast reaches at most this many times the sampled period into the future.
const HORIZON_PER_HISTORY: u64 = 4;
const HOUR_MS: u64 = 3_600_000;

/// A time in milliseconds and the amount remaining at that time.
pub(super) type RemainingSample = (u64, u64);

/// Returns the milliseconds until the resource is exhausted, if that is within `horizon_ms`. The
/// samples must be sorted by time.
pub(super) fn time_to_exhaustion(samples: &[RemainingSample], horizon_ms: u64) -> Option<u64> {
    let (&(first, _), &(last, left)) = (samples.first()?, samples.last()?);
    let looked_back = last.checked_sub(first).filter(|span| *span >= HISTORY_MIN_MS)?;
    let at = |part: u64| {
        let time = first + looked_back * part / PARTS;
        samples.iter().rev().find(|(at, _)| *at <= time).map_or(left, |(_, left)| *left)
    };
    let mut lost: Vec<i128> =
        (0..PARTS).map(|part| i128::from(at(part)) - i128::from(at(part + 1))).collect();
    lost.sort_unstable();
    let lost = u128::try_from(lost[lost.len() / 2]).ok().filter(|lost| *lost > 0)?;
    let gone_in = u128::from(left) * u128::from(looked_back / PARTS) / lost;
    let horizon = horizon_ms.min(looked_back * HORIZON_PER_HISTORY);
    u64::try_from(gone_in).ok().filter(|gone_in| *gone_in <= horizon)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK_HOURS: u64 = 7 * 24;
    const GIB: u64 = 1 << 30;

    /// Returns hourly samples of the function `left`.
    fn hours(count: u64, left: impl Fn(u64) -> u64) -> Vec<RemainingSample> {
        (0..=count).map(|hour| (hour * HOUR_MS, left(hour))).collect()
    }

    fn days_left(samples: &[RemainingSample]) -> Option<u64> {
        time_to_exhaustion(samples, WEEK_HOURS * HOUR_MS).map(|ms| ms / HOUR_MS / 24)
    }

    #[test]
    fn what_declines_steadily_is_forecast_days_ahead() {
        // Uses 24 GiB per day.
        assert_eq!(days_left(&hours(48, |hour| (150 - hour) * GIB)), Some(4));
        assert_eq!(days_left(&hours(WEEK_HOURS, |hour| (300 - hour) * GIB)), Some(5));
        assert_eq!(days_left(&hours(WEEK_HOURS, |hour| (400 - hour) * GIB)), None, "far away");
        // Four hours of samples are too few, and ten hours cannot predict three days ahead.
        assert_eq!(days_left(&hours(4, |hour| (10 - hour) * GIB)), None);
        assert_eq!(days_left(&hours(10, |hour| (82 - hour) * GIB)), None);
        assert_eq!(days_left(&hours(10, |hour| (40 - hour) * GIB)), Some(1));
        // A nightly backup.
        assert_eq!(days_left(&hours(WEEK_HOURS, |hour| (100 - 10 * (hour / 24)) * GIB)), Some(4));
        // Already exhausted.
        assert_eq!(days_left(&hours(WEEK_HOURS, |hour| 100_u64.saturating_sub(hour))), Some(0));
    }

    #[test]
    fn a_single_jump_does_not_affect_the_trend() {
        for at in 0..=WEEK_HOURS {
            let large_file = |hour| if hour < at { 500 * GIB } else { 100 * GIB };
            assert_eq!(days_left(&hours(WEEK_HOURS, large_file)), None, "a copy in hour {at}");
            // A copy that takes six hours.
            let slow = |hour: u64| (500 - 60 * hour.saturating_sub(at).min(6)) * GIB;
            assert_eq!(days_left(&hours(WEEK_HOURS, slow)), None, "a long copy from hour {at}");
            // Space is freed once, and the growth continues.
            let cleaned = |hour| (300 - hour + if hour < at { 0 } else { 20 }) * GIB;
            let found = days_left(&hours(WEEK_HOURS, cleaned));
            assert!(matches!(found, Some(5 | 6)), "made room in hour {at}: {found:?}");
        }
        // Usage that rises and falls every day.
        assert_eq!(days_left(&hours(WEEK_HOURS, |hour| (100 - 2 * (hour % 24)) * GIB)), None);
        assert_eq!(days_left(&hours(WEEK_HOURS, |_| 5)), None);
        assert_eq!(days_left(&[]), None);
    }
}
