//! Previews the effects of `fleet confirm-time`, by applying it to a copy of the state.

use coordinator_core::{Command, ConfirmTime, CurrentTime, LogContext, Request, State, apply};
use proto::{ApiError, v1};
use proto_types::{Code, LogIndex};

use crate::raft::core_request;
use crate::service::ServiceContext;

impl ServiceContext {
    pub(crate) async fn preview_time(&self) -> Result<v1::PreviewTimeResponse, ApiError> {
        let view = self.view(false).await?;
        let (now, voters) = (self.raft.current_time(&view.state), self.raft.membership().voters);
        let work = move || {
            let log = LogContext { index: LogIndex::new(view.applied.get() + 1), voters: &voters };
            preview(&view.state, now, &log)
        };
        let previewed = self.env.blocking("scan-backups", work).await;
        previewed.map_err(|_| ApiError::new(Code::Internal, "cannot evaluate the retention rules"))
    }
}

fn preview(state: &State, now: CurrentTime, log: &LogContext<'_>) -> v1::PreviewTimeResponse {
    let (mut confirmed, command) = (state.clone(), Command::ConfirmTime(ConfirmTime));
    apply(&mut confirmed, &Request { time: now.clocks, ..core_request(None, command) }, log);
    let time = confirmed.log_time();
    let holds = state.clusters().flat_map(|cluster| state.holds_of(&cluster.id));
    let expiring = holds.filter(|(_, hold)| now.log < hold.until && hold.until <= time);
    let pruned =
        confirmed.clusters().map(|it| confirmed.verdicts(it, time).prunable_backups().count());
    v1::PreviewTimeResponse {
        log_time_ms: now.log.as_millis(),
        confirmed_time_ms: time.as_millis(),
        expiring_holds: expiring.count() as u64,
        pruned_points: pruned.sum::<usize>() as u64,
    }
}
