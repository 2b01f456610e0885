//! Stores the coordinators' responses to the leader's once-per-second heartbeat, which
//! `peer_monitor` sends and acts on.
//!
//! The responses reveal clock skew and slow disks. They also determine the replicated clock (log
//! time) and the state version that all nodes support (feature level), which Raft reads from here.

pub(crate) mod high_water_marks;
pub(crate) mod levels;
pub(crate) mod log_clock;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use coordinator_core::{ClockJump, State, Voters};
use proto::{ApiError, v1};
use proto_types::env::Clock;
use proto_types::{Code, Level, LogIndex, LogTime, NodeId, lock};
use storage::log::{SyncLatencyStats, SyncTimes};
use tokio::sync::watch;

use crate::peers::feature_levels::FeatureLevelRange;
use crate::state::applied::AppliedStateView;
use high_water_marks::{CoordinatorStart, LogHighWaterMarks};
use levels::LevelBlocker;
use log_clock::{ClockReading, ClockRoundInput, ClockRoundResult, LogClock, LogTimeEstimate};

/// Age after which a response is stale. It spans a few rounds.
pub(crate) const RESPONSE_MAX_AGE_MS: u64 = 5000;
/// How long a new leader that does not know the log time waits for its first round.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_secs(1);

/// A coordinator's heartbeat response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerHeartbeatResponse {
    /// Time of the response, in this node's elapsed time.
    pub(crate) at_ms: u64,
    pub(crate) levels: FeatureLevelRange,
    /// Its software version.
    pub(crate) version: String,
    /// Its wall clock.
    pub(crate) clock: Option<LogTime>,
    /// Its estimate of log time, based on elapsed time.
    log_time: Option<LogTimeEstimate>,
    /// Sync latency statistics of its log.
    pub(crate) syncs: SyncLatencyStats,
    /// Whether its free disk space is down to the reserve.
    lacks_room: bool,
    pub(crate) start: CoordinatorStart,
}

impl PeerHeartbeatResponse {
    /// Returns an empty response.
    #[cfg(test)]
    pub(crate) fn at(at_ms: u64) -> Self {
        Self {
            at_ms,
            levels: FeatureLevelRange::from_reported(0, 0),
            version: String::new(),
            clock: None,
            log_time: None,
            syncs: SyncLatencyStats::default(),
            lacks_room: false,
            start: CoordinatorStart::default(),
        }
    }

    pub(crate) fn of(status: &v1::GetNodeStatusResponse, at_ms: u64) -> Self {
        let time = |millis: u64| (millis > 0).then(|| LogTime::from_millis(millis));
        Self {
            at_ms,
            levels: FeatureLevelRange::from_reported(status.level_min, status.level_max),
            version: status.version.clone(),
            clock: time(status.clock_ms),
            log_time: LogTimeEstimate::from_reported(
                status.log_time_ms,
                status.log_time_as_of_index,
            ),
            syncs: SyncLatencyStats {
                recent: status.log_syncs_recent,
                median_micros: status.log_sync_median_micros,
                p99_micros: status.log_sync_p99_micros,
            },
            lacks_room: status.lacks_room,
            start: CoordinatorStart { id: status.start_id, log_index: status.start_log_index },
        }
    }
}

/// The heartbeat responses and the log clock. Each coordinator has one instance.
pub(crate) struct PeerHeartbeat {
    clock: Arc<dyn Clock>,
    this: NodeId,
    levels: FeatureLevelRange,
    sync_times: SyncTimes,
    responses: Mutex<BTreeMap<NodeId, PeerHeartbeatResponse>>,
    /// Whether this node's free disk space is down to the reserve.
    lacks_room: AtomicBool,
    log_clock: Mutex<LogClock>,
    published: watch::Receiver<AppliedStateView>,
    /// Number of rounds that this node has completed as the leader.
    rounds: watch::Sender<u64>,
    marks: LogHighWaterMarks,
    /// Held while a confirmation is proposed. An update of the jump behind it would freeze time
    /// again.
    pub(crate) confirming: tokio::sync::Mutex<()>,
}

impl PeerHeartbeat {
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        this: NodeId,
        levels: FeatureLevelRange,
        sync_times: SyncTimes,
        published: watch::Receiver<AppliedStateView>,
        marks: LogHighWaterMarks,
    ) -> Self {
        Self {
            clock,
            this,
            levels,
            sync_times,
            responses: Mutex::default(),
            lacks_room: AtomicBool::new(false),
            log_clock: Mutex::default(),
            published,
            rounds: watch::channel(0).0,
            marks,
            confirming: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the feature levels that this node supports.
    pub(crate) fn levels(&self) -> FeatureLevelRange {
        self.levels
    }

    /// Returns the highest log index that each coordinator is known to have reached.
    pub(crate) const fn marks(&self) -> &LogHighWaterMarks {
        &self.marks
    }

    fn elapsed_ms(&self) -> u64 {
        self.clock.elapsed_millis()
    }

    pub(crate) fn responses(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerHeartbeatResponse>> {
        lock(&self.responses)
    }

    /// Locks the log clock, discarding an estimate that a newer log entry has invalidated.
    fn log_clock(&self) -> MutexGuard<'_, LogClock> {
        let time_set_at = self.published.borrow().time_set_at;
        let mut clock = lock(&self.log_clock);
        clock.forget_before(time_set_at);
        clock
    }

    /// Returns this node's current estimate of log time.
    pub(crate) fn estimated_log_time(&self) -> Option<LogTimeEstimate> {
        self.log_clock().now(self.elapsed_ms())
    }

    /// Fills in this node's status for a heartbeat response.
    pub(crate) fn fill_status(&self, active: Level, status: &mut v1::GetNodeStatusResponse) {
        status.level_active = u32::from(active.get());
        let syncs = self.sync_times.stats();
        status.level_min = u32::from(self.levels.min.get());
        status.level_max = u32::from(self.levels.max.get());
        status.level_pinned = self.levels.max < Level::NEWEST;
        status.lacks_room = self.lacks_room.load(Ordering::Relaxed);
        status.log_syncs_recent = syncs.recent;
        status.log_sync_median_micros = syncs.median_micros;
        status.log_sync_p99_micros = syncs.p99_micros;
        if let Some(known) = self.estimated_log_time() {
            status.log_time_ms = known.time.as_millis();
            status.log_time_as_of_index = known.as_of.get();
        }
        (status.start_id, status.start_log_index) =
            (self.marks.start.id, self.marks.start.log_index);
        status.clock_ms = self.clock.now().as_millis();
    }

    /// Records whether this node's free disk space is down to the reserve.
    pub(crate) fn set_disk_full(&self, lacks_room: bool) {
        self.lacks_room.store(lacks_room, Ordering::Relaxed);
    }

    /// Rejects inline bundles while any coordinator is low on disk space. That coordinator could
    /// not refuse a log entry, and would exit when its disk fills up.
    ///
    /// The error is `UPLOAD_FIRST`, so that the client uses an upload, which each node can refuse.
    pub(crate) fn require_disk_space_on_all(&self) -> Result<(), ApiError> {
        let now_ms = self.elapsed_ms();
        let responses = self.responses();
        let mut recent =
            responses.iter().filter(|(_, a)| a.at_ms.saturating_add(RESPONSE_MAX_AGE_MS) >= now_ms);
        let Some((node, _)) = recent.find(|(_, answer)| answer.lacks_room) else { return Ok(()) };
        Err(ApiError::new(
            Code::UploadFirst,
            format!(
                "coordinator {node} is low on disk space; upload the bundles before the commit"
            ),
        ))
    }

    /// Records the log time and the acknowledged indexes from the leader's heartbeat.
    pub(crate) fn record_leader_heartbeat(&self, request: &v1::GetNodeStatusRequest) {
        self.marks.merge(&request.acknowledged);
        if let Some(known) =
            LogTimeEstimate::from_reported(request.log_time_ms, request.log_time_as_of_index)
        {
            self.log_clock().set(known, self.elapsed_ms());
        }
    }

    /// Records that this node has completed a round as the leader.
    pub(crate) fn complete_round(&self) {
        self.rounds.send_modify(|rounds| *rounds += 1);
    }

    /// Waits briefly until this node has completed a round as the leader.
    pub(crate) async fn first_round(&self) {
        let mut rounds = self.rounds.subscribe();
        // Continue with the available data, even after a timeout.
        let _ = tokio::time::timeout(FIRST_ROUND_TIMEOUT, rounds.wait_for(|made| *made > 0)).await;
    }

    /// Returns the timestamp that this node, as the leader, assigns to a log entry.
    pub(crate) async fn stamp(&self, last: LogTime) -> LogTime {
        if let Some(known) = self.estimated_log_time() {
            return known.time;
        }
        self.first_round().await;
        match self.estimated_log_time() {
            Some(known) => known.time,
            // An empty log has no time yet.
            None if last == LogTime::ZERO => self.clock.now(),
            None => last,
        }
    }

    /// Returns the median of the voters' clocks, which is the time that an admin confirms.
    pub(crate) fn median(&self, voters: &Voters, last: LogTime) -> Result<LogTime, ApiError> {
        let now_ms = self.elapsed_ms();
        log_clock::median(voters, &self.clocks(), now_ms, last).ok_or_else(|| {
            ApiError::new(
                Code::Unavailable,
                "the leader has no recent clock readings from a quorum of voters; try again",
            )
        })
    }

    /// Returns the current jump, if time is frozen and the state's record of it is outdated.
    pub(crate) fn changed_jump(&self, voters: &Voters, state: &State) -> Option<ClockJump> {
        let freeze = state.freeze()?;
        let log_time = self.estimated_log_time()?.time;
        log_clock::changed_jump(&freeze.jump, voters, &self.clocks(), self.elapsed_ms(), log_time)
    }

    /// Fails while the clocks may have jumped in a way that the state does not show yet. A backup
    /// would be backdated then. The next round records the jump.
    pub(crate) fn require_recorded_jump(
        &self,
        voters: &Voters,
        state: &State,
    ) -> Result<(), ApiError> {
        let is_recorded = || {
            let log_time = self.estimated_log_time()?.time.as_millis();
            let by_ms = state.freeze().map_or(0, |freeze| freeze.jump.by_ms);
            let expected = LogTime::from_millis(log_time.saturating_add_signed(by_ms));
            let agree = |a, b| log_clock::difference(a, b).unsigned_abs() <= log_clock::JUMP_MS;
            let (clocks, now_ms, own) = (self.clocks(), self.elapsed_ms(), self.clock.now());
            let Some(median) = log_clock::median(voters, &clocks, now_ms, expected) else {
                return Some(agree(own, expected));
            };
            // The readings predate a jump of this node's clock, which the others may have made too.
            let is_current =
                clocks.iter().any(|it| it.node == self.this && agree(it.at(now_ms), own));
            Some(
                is_current && agree(median, expected) && self.changed_jump(voters, state).is_none(),
            )
        };
        if is_recorded() == Some(true) {
            return Ok(());
        }
        Err(ApiError::new(
            Code::Unavailable,
            "the leader is checking the voters' clocks; try again",
        ))
    }

    /// Resumes log time from the value that an admin confirmed in entry `as_of`.
    pub(crate) fn set_confirmed_time(&self, time: LogTime, as_of: LogIndex) {
        self.log_clock().set(LogTimeEstimate { time, as_of }, self.elapsed_ms());
    }

    /// Returns the highest level that all members support, or the node that blocks `wanted`.
    pub(crate) fn supported(
        &self,
        members: &BTreeSet<NodeId>,
        wanted: Level,
    ) -> Result<Level, LevelBlocker> {
        levels::supported(members, &self.responses(), self.elapsed_ms(), wanted)
    }

    pub(crate) fn clocks(&self) -> Vec<ClockReading> {
        let responses = self.responses();
        let clocks = responses.iter().filter_map(|(node, answer)| {
            Some(ClockReading { node: *node, clock: answer.clock?, at_ms: answer.at_ms })
        });
        clocks.collect()
    }

    /// Evaluates the clock readings of a round against this view.
    pub(crate) fn evaluate_clocks(
        &self,
        voters: &Voters,
        view: &AppliedStateView,
    ) -> ClockRoundResult {
        let now_ms = self.elapsed_ms();
        let clocks = self.clocks();
        let known_elsewhere: Vec<LogTimeEstimate> = self
            .responses()
            .iter()
            .filter(|(node, answer)| {
                **node != self.this && answer.at_ms.saturating_add(RESPONSE_MAX_AGE_MS) >= now_ms
            })
            .filter_map(|(_, answer)| {
                Some(answer.log_time?.after(now_ms.saturating_sub(answer.at_ms)))
            })
            .collect();
        self.log_clock().round(&ClockRoundInput {
            now_ms,
            last: LogTimeEstimate { time: view.state.log_time(), as_of: view.applied },
            time_set_at: view.time_set_at,
            voters,
            readings: &clocks,
            known_elsewhere: &known_elsewhere,
            is_frozen: view.state.time_is_frozen(),
        })
    }
}
