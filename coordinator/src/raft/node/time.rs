//! The current time as this node knows it, and the timestamps of log entries (invariant T1).

use coordinator_core::{Command, CurrentTime, State};
use proto::ApiError;
use proto_types::LogTime;

use super::RaftNode;

impl RaftNode {
    /// Returns this node's estimates of log time and of the median of the voters' clocks.
    pub(crate) fn current_time(&self, state: &State) -> CurrentTime {
        let estimate = self.peer_heartbeat.estimated_log_time().map(|known| known.time);
        let clocks = match state.freeze() {
            None => estimate,
            Some(freeze) => estimate.map(|time| {
                LogTime::from_millis(time.as_millis().saturating_add_signed(freeze.jump.by_ms))
            }),
        };
        CurrentTime {
            log: estimate.unwrap_or(LogTime::ZERO).max(state.log_time()),
            clocks: clocks.unwrap_or_else(|| self.env.clock.now()),
        }
    }

    /// Returns the state and the time from which the ages of backups and drills are measured. No
    /// age is too small, whether log time or the clocks are wrong.
    pub(crate) fn state_for_ages(&self, state: &State) -> (State, LogTime) {
        let now = self.current_time(state);
        // This node's own clock is the first to show a jump.
        (state.for_ages(now), now.latest().max(self.env.clock.now()))
    }

    /// Returns the timestamp that this node, as the leader, assigns to a command.
    pub(crate) async fn timestamp(&self, command: &Command) -> Result<LogTime, ApiError> {
        let state = self.published.borrow().state.clone();
        let time = self.peer_heartbeat.stamp(state.log_time()).await;
        let confirms = matches!(command, Command::ConfirmTime(_));
        if !confirms && !matches!(command, Command::CommitBackup(_)) {
            return Ok(time);
        }
        let (view, voters) = (self.published.borrow().clone(), self.membership().voters);
        self.peer_heartbeat.require_recorded_jump(&voters, &view.state)?;
        if !confirms || !view.state.time_is_frozen() {
            // Read it again, because a confirmation may have been applied in the meantime.
            return Ok(self.peer_heartbeat.stamp(view.state.log_time()).await);
        }
        let clocks = self.peer_heartbeat.median(&voters, view.state.log_time())?;
        let is_correction = CurrentTime { log: view.state.log_time(), clocks }.log_lead_ms() > 0;
        if is_correction {
            // An entry with the old time behind the confirmation would undo the correction.
            self.peer_heartbeat.set_confirmed_time(clocks, view.applied);
        }
        Ok(clocks)
    }
}
