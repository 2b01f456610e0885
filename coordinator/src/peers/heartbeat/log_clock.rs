//! Computes log time (invariant T1) as the median of the voters' wall clocks, checked against
//! elapsed time. Does no I/O.
//!
//! Elapsed time is measured on this node's monotonic clock, from the last moment at which it knew
//! the log time. The leader sends the log time to the other nodes every second. When an admin
//! resets log time, estimates from earlier log entries become invalid.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::{ClockJump, Voters};
use proto_types::{LogIndex, LogTime, NodeId};

use super::RESPONSE_MAX_AGE_MS;

/// Largest clock step, relative to elapsed time, that is accepted without an admin's confirmation:
/// five minutes.
pub(crate) const JUMP_MS: u64 = coordinator_core::limits::CLOCK_TOLERANCE_MS;
/// The limit used when the elapsed time is unknown because all coordinators were stopped: one day.
pub(super) const UNKNOWN_JUMP_MS: u64 = 24 * 60 * 60 * 1000;

/// Largest error of the recorded jump, and so of commit times, while time is frozen.
const JUMP_ERROR_MS: u64 = 2000;

/// A reading of a node's wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClockReading {
    pub(crate) node: NodeId,
    /// The reported time.
    pub(super) clock: LogTime,
    /// When it was received, in this node's elapsed time.
    pub(crate) at_ms: u64,
}

impl ClockReading {
    /// Extrapolates the reading to `now_ms`.
    pub(crate) fn at(&self, now_ms: u64) -> LogTime {
        self.clock.plus_millis(now_ms.saturating_sub(self.at_ms))
    }
}

/// An estimate of log time, and the log entry that it is based on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogTimeEstimate {
    pub(crate) time: LogTime,
    pub(crate) as_of: LogIndex,
}

impl LogTimeEstimate {
    /// Parses an estimate from a message. Versions that send no index are assumed to be up to date.
    pub(super) fn from_reported(log_time_ms: u64, as_of_index: u64) -> Option<Self> {
        let as_of = if as_of_index == 0 { u64::MAX } else { as_of_index };
        let time = LogTime::from_millis(log_time_ms);
        (log_time_ms > 0).then_some(Self { time, as_of: LogIndex::new(as_of) })
    }

    /// Returns the estimate `millis` later.
    pub(super) fn after(self, millis: u64) -> Self {
        Self { time: self.time.plus_millis(millis), ..self }
    }
}

/// The inputs of one round on the leader.
pub(super) struct ClockRoundInput<'a> {
    /// This node's elapsed time.
    pub(super) now_ms: u64,
    /// The highest log time so far, as of the last applied entry.
    pub(super) last: LogTimeEstimate,
    /// Index of the last entry that may have reset log time.
    pub(super) time_set_at: LogIndex,
    pub(super) voters: &'a Voters,
    pub(super) readings: &'a [ClockReading],
    /// The other nodes' estimates of log time, extrapolated to `now_ms`.
    pub(super) known_elsewhere: &'a [LogTimeEstimate],
    /// Whether log time is frozen.
    pub(super) is_frozen: bool,
}

/// The result of a round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClockRoundResult {
    /// Log time follows the median.
    Median {
        /// Milliseconds by which the median is behind the highest log time so far. Log time pauses
        /// for that long.
        behind_ms: u64,
    },
    /// There are no clock readings from a quorum of voters. Log time advances by elapsed time.
    TooFew,
    /// Time is frozen. Log time advances by elapsed time.
    Frozen,
    /// The median jumped. Log time advances by elapsed time.
    Jumped(ClockJump),
}

/// This node's estimate of log time.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogClock {
    /// A log time and the elapsed time at which it was valid, or `None` if unknown.
    anchor: Option<(LogTimeEstimate, u64)>,
}

impl LogClock {
    /// Returns the log time extrapolated by elapsed time, or `None` if this node has not received
    /// one yet.
    pub(super) fn now(&self, now_ms: u64) -> Option<LogTimeEstimate> {
        self.anchor.map(|(known, at_ms)| known.after(now_ms.saturating_sub(at_ms)))
    }

    /// Adopts the log time from the leader or an admin.
    pub(super) fn set(&mut self, known: LogTimeEstimate, now_ms: u64) {
        self.anchor = Some((known, now_ms));
    }

    /// Discards an estimate that predates `time_set_at`, the entry that reset log time.
    pub(super) fn forget_before(&mut self, time_set_at: LogIndex) {
        self.anchor = self.anchor.filter(|(known, _)| known.as_of >= time_set_at);
    }

    /// Evaluates one round. The leader calls this every second.
    pub(super) fn round(&mut self, round: &ClockRoundInput<'_>) -> ClockRoundResult {
        let (now_ms, last) = (round.now_ms, round.last.time);
        let as_of = |time| LogTimeEstimate { time, as_of: round.last.as_of };
        self.forget_before(round.time_set_at);
        if self.anchor.is_none() {
            let elsewhere = round.known_elsewhere.iter();
            let valid = elsewhere.filter(|known| known.as_of >= round.time_set_at);
            if let Some(time) = middle(valid.map(|known| known.time).collect(), last) {
                self.set(as_of(time), now_ms);
            }
        }
        let elapsed = self.now(now_ms).map(|known| known.time);
        let near = elapsed.unwrap_or(last);
        if round.is_frozen {
            self.set(as_of(near), now_ms);
            return ClockRoundResult::Frozen;
        }
        let Some(median) = median(round.voters, round.readings, now_ms, near) else {
            return ClockRoundResult::TooFew;
        };
        let by_ms = difference(median, near);
        let limit = if elapsed.is_some() { JUMP_MS } else { UNKNOWN_JUMP_MS };
        // An empty log has no time to jump from. If the elapsed time is unknown, a step backward is
        // not a jump; log time pauses until the clocks catch up.
        let is_jump = match elapsed {
            Some(_) => by_ms.unsigned_abs() > limit,
            None => last > LogTime::ZERO && by_ms > 0 && by_ms.unsigned_abs() > limit,
        };
        if is_jump {
            // If log time was paused ahead of the clocks, it continues from there.
            let near = near.max(last);
            let by_ms = difference(median, near);
            self.set(as_of(near), now_ms);
            let nodes = disagreeing(round.readings, now_ms, near, limit);
            return ClockRoundResult::Jumped(ClockJump {
                by_ms,
                elapsed_known: elapsed.is_some(),
                nodes,
            });
        }
        self.set(as_of(median), now_ms);
        ClockRoundResult::Median { behind_ms: last.millis_since(median) }
    }
}

/// Returns the jump to record instead of `recorded`, if the clocks have moved again while time is
/// frozen at `log_time`, or have been stopped.
pub(super) fn changed_jump(
    recorded: &ClockJump,
    voters: &Voters,
    readings: &[ClockReading],
    now_ms: u64,
    log_time: LogTime,
) -> Option<ClockJump> {
    let expected = LogTime::from_millis(log_time.as_millis().saturating_add_signed(recorded.by_ms));
    let by_ms = difference(median(voters, readings, now_ms, expected)?, log_time);
    (by_ms.abs_diff(recorded.by_ms) > JUMP_ERROR_MS).then(|| ClockJump {
        by_ms,
        elapsed_known: recorded.elapsed_known,
        nodes: disagreeing(readings, now_ms, log_time, JUMP_MS),
    })
}

/// Returns the median of the voters' recent clock readings, or `None` if they are not a quorum.
///
/// With an even number of readings, it picks the middle value closer to `near`, so that one badly
/// skewed clock has no effect while a voter is down.
pub(super) fn median(
    voters: &Voters,
    readings: &[ClockReading],
    now_ms: u64,
    near: LogTime,
) -> Option<LogTime> {
    let voting = voters.all();
    let clocks: BTreeMap<NodeId, LogTime> = readings
        .iter()
        .filter(|h| {
            voting.contains(&h.node) && h.at_ms.saturating_add(RESPONSE_MAX_AGE_MS) >= now_ms
        })
        .map(|h| (h.node, h.at(now_ms)))
        .collect();
    let nodes: BTreeSet<NodeId> = clocks.keys().copied().collect();
    if !voters.have_majority(&nodes) {
        return None;
    }
    middle(clocks.into_values().collect(), near)
}

fn middle(mut times: Vec<LogTime>, near: LogTime) -> Option<LogTime> {
    times.sort_unstable();
    let upper = *times.get(times.len() / 2)?;
    if times.len() % 2 == 1 {
        return Some(upper);
    }
    let lower = *times.get(times.len() / 2 - 1)?;
    let is_lower = difference(lower, near).unsigned_abs() <= difference(upper, near).unsigned_abs();
    Some(if is_lower { lower } else { upper })
}

fn disagreeing(
    readings: &[ClockReading],
    now_ms: u64,
    with: LogTime,
    limit_ms: u64,
) -> BTreeSet<NodeId> {
    let far = readings.iter().filter(|h| difference(h.at(now_ms), with).unsigned_abs() > limit_ms);
    far.map(|h| h.node).collect()
}

/// Returns `a - b` in milliseconds.
pub(crate) fn difference(a: LogTime, b: LogTime) -> i64 {
    if a >= b {
        i64::try_from(a.millis_since(b)).unwrap_or(i64::MAX)
    } else {
        i64::try_from(b.millis_since(a)).map_or(i64::MIN, |by| -by)
    }
}

#[cfg(test)]
#[path = "log_clock_tests.rs"]
mod tests;
