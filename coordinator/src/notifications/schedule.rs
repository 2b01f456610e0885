//! Decides when to send to a receiver: grouping, backoff and `Retry-After`. Pure.
//!
//! Times are milliseconds of the monotonic clock.

use proto_types::LogTime;

/// How long the first event waits for others.
const GROUP_WAIT_MS: u64 = 5_000;
/// The pause between messages. It doubles while events keep arriving.
const PAUSE_MIN_MS: u64 = 10_000;
const PAUSE_MAX_MS: u64 = 120_000;
/// The pause between the messages of a backlog. Slack allows one per second.
const BACKLOG_PAUSE_MS: u64 = 1_000;
/// The delay after a failure. It doubles with each further one.
const BACKOFF_MIN_MS: u64 = 5_000;
const BACKOFF_MAX_MS: u64 = 300_000;
const RETRY_AFTER_MAX_MS: u64 = 3_600_000;
/// How long a receiver fails before that is a finding.
const FAILING_AFTER_MS: u64 = 300_000;

/// The timing of one receiver's messages. A new leader starts with the default.
#[derive(Debug, Default)]
pub(super) struct DeliverySchedule {
    /// The time of the next attempt, once there is something to send.
    due: Option<u64>,
    pause_ms: u64,
    pause_ends: u64,
    failures: u32,
}

impl DeliverySchedule {
    /// Returns whether to send now. Call it only while there is something to send.
    pub(super) fn is_due(&mut self, now: u64) -> bool {
        if self.due.is_none() {
            let doubled = if now < self.pause_ends { self.pause_ms * 2 } else { 0 };
            self.pause_ms = doubled.clamp(PAUSE_MIN_MS, PAUSE_MAX_MS);
        }
        now >= *self.due.get_or_insert(self.pause_ends.max(now + GROUP_WAIT_MS))
    }

    /// Records a delivery. `has_backlog` is whether events had to be left out of the message.
    pub(super) fn succeeded(&mut self, now: u64, has_backlog: bool) {
        self.failures = 0;
        self.due = has_backlog.then_some(now + BACKLOG_PAUSE_MS);
        self.pause_ends = now + self.pause_ms;
    }

    /// Records a failure. `random` adds up to a quarter to the backoff.
    pub(super) fn failed(&mut self, now: u64, retry_after_ms: u64, random: u64) {
        let backoff = (BACKOFF_MIN_MS << self.failures.min(16)).min(BACKOFF_MAX_MS);
        self.failures = self.failures.saturating_add(1);
        self.due = Some(now + retry_after_ms.max(backoff + random % (backoff / 4)));
    }

    /// Records that there is nothing to send.
    pub(super) fn idle(&mut self) {
        self.due = None;
    }
}

/// The results of this leader's latest attempts to reach a receiver.
#[derive(Debug, Default)]
pub(super) enum ReceiverHealth {
    #[default]
    Unknown,
    Working,
    Failing {
        since: u64,
        reason: String,
    },
}

impl ReceiverHealth {
    pub(super) fn failed(&mut self, now: u64, reason: String) {
        let since = if let Self::Failing { since, .. } = self { *since } else { now };
        *self = Self::Failing { since, reason };
    }

    /// Returns the latest error if the failures have lasted long enough for a finding.
    pub(super) fn lasting_failure(&self, now: u64) -> Option<&str> {
        match self {
            Self::Failing { since, reason } if now >= since + FAILING_AFTER_MS => Some(reason),
            _ => None,
        }
    }
}

/// Returns the capped delay of a `Retry-After` header in milliseconds, or 0 if it is invalid. The
/// header has a number of seconds or an HTTP date.
pub(super) fn retry_after_ms(header: &str, now: LogTime) -> u64 {
    let header = header.trim();
    let delay = if !header.is_empty() && header.bytes().all(|byte| byte.is_ascii_digit()) {
        header.parse::<u64>().unwrap_or(u64::MAX).saturating_mul(1000)
    } else {
        let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(header).ok();
        let millis = date.and_then(|date| u64::try_from(date.as_millisecond()).ok());
        millis.map_or(0, |millis| millis.saturating_sub(now.as_millis()))
    };
    delay.min(RETRY_AFTER_MAX_MS)
}
