//! Runs the backups and drills that the coordinators ask for, by task or by a policy's schedule.
//!
//! The coordinators can only add work (invariant M1). Nothing here changes the agent's sources, its own schedule or
//! a cluster, and every request passes a rate limit.

mod rate_limit;
mod task_run;

use std::convert::Infallible;
use std::time::Duration;

use proto::env::Env;
use proto::schedule::Schedule;
use proto::v1;
use proto_types::{ClusterId, Code, LogTime};

use crate::assignment::Assignment;
use crate::backup::BackupOrigin;
use crate::backup_error::BackupError;
use crate::config::Config;
use crate::local_api::LocalAgentService;
use crate::triggers::{drill, scheduled};
use rate_limit::RateLimit;
use task_run::TaskRuns;

/// Spreads the start of a fleet's scheduled backups. It is shorter than the shortest interval.
const JITTER_MILLIS: u64 = 45_000;
/// Maximum sleep between schedule checks, because the wall clock can change.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Delays before a scheduled backup that was not complete is repeated.
const RETRY_DELAYS_MILLIS: [u64; 3] = [60_000, 120_000, 240_000];

/// Serves requests until the agent must stop, and returns the reason.
pub(crate) async fn run(service: &LocalAgentService, config: &Config, env: &Env) -> BackupError {
    let assignment = service.assignment();
    let cluster = service.wait_for_cluster().await;
    let backups = run_backups(service, assignment, cluster, env);
    match futures::try_join!(backups, run_drills(service, assignment, config, env)) {
        Ok((never, _)) => match never {},
        Err(error) => error,
    }
}

/// The progress of the schedules from policies.
struct ScheduleState {
    /// The cluster's offset from the scheduled times.
    delay_millis: u64,
    /// The number of attempts at the backup that is due, and the monotonic time of the next one.
    retry: (usize, u64),
}

impl ScheduleState {
    /// Returns how long it is until a backup is due, given the start of the last backup of all sources.
    fn wait(&self, schedules: &[Schedule], last: Option<LogTime>, env: &Env) -> Duration {
        let now = env.clock.now();
        let wait = |schedule| match scheduled::due(schedule, self.delay_millis, now, last) {
            Some(_) => Some(self.retry.1.saturating_sub(env.clock.elapsed_millis())),
            None => scheduled::wait_millis(schedule, self.delay_millis, now),
        };
        let waits = schedules.iter().filter_map(wait).map(Duration::from_millis);
        waits.fold(CHECK_INTERVAL, Duration::min)
    }

    /// Records an attempt, and returns whether the schedule has to wait for its next time.
    fn record(&mut self, is_complete: bool, now_millis: u64) -> bool {
        let delay = RETRY_DELAYS_MILLIS.get(self.retry.0).filter(|_| !is_complete);
        self.retry = delay.map_or((0, 0), |delay| (self.retry.0 + 1, now_millis + delay));
        delay.is_none()
    }
}

async fn run_backups(
    service: &LocalAgentService,
    assignment: &Assignment,
    cluster: ClusterId,
    env: &Env,
) -> Result<Infallible, BackupError> {
    let delay_millis = scheduled::delay_millis(cluster, JITTER_MILLIS);
    let mut schedule = ScheduleState { delay_millis, retry: (0, 0) };
    let mut runs = TaskRuns::new(service, assignment, v1::TaskKind::Backup);
    let mut limit = RateLimit::new(10, Duration::from_secs(30));
    loop {
        let wait = schedule.wait(&assignment.schedules(), assignment.last_backup(), env);
        if !wait.is_zero() && tokio::time::timeout(wait, runs.wait_for_task()).await.is_err() {
            continue;
        }
        // One backup serves every task that is open when it starts.
        runs.start(usize::MAX).await?;
        if !wait.is_zero() && runs.is_empty() {
            continue;
        }
        runs.renew_during(limit.wait(env, "backup")).await;
        runs.start(usize::MAX).await?;
        let _work = runs.renew_during(service.delay_reload()).await;
        let (origin, started) = (BackupOrigin::Requested { tasks: runs.ids() }, env.clock.now());
        let result = runs.renew_during(service.back_up_all_for(origin)).await;
        let error = match &result {
            Ok(backup) => incomplete_error(backup),
            Err(error) => Some(error.code().as_str().to_owned()),
        };
        // Without a commit, the scheduled backup stays due however long the coordinators are away.
        if schedule.record(error.is_none(), env.clock.elapsed_millis()) {
            match &result {
                Ok(_) if error.is_some() => assignment.record_backup(started).await,
                Ok(_) => {}
                Err(_) => _ = schedule.record(false, env.clock.elapsed_millis()),
            }
        }
        match result {
            Err(error) if error.code() == Code::StaleEpoch => return Err(error),
            _ => runs.finish(error).await,
        }
    }
}

/// Returns the error of a run whose backup is not complete.
fn incomplete_error(backup: &v1::Point) -> Option<String> {
    let incomplete = backup.proofs.iter().filter(|status| status.state() != v1::ProofState::Proved);
    let sources: Vec<&str> = incomplete.map(|status| status.source.as_str()).collect();
    (!sources.is_empty()).then(|| backup::source::drill::error_text(Code::Partial, &sources))
}

async fn run_drills(
    service: &LocalAgentService,
    assignment: &Assignment,
    config: &Config,
    env: &Env,
) -> Result<Infallible, BackupError> {
    let mut runs = TaskRuns::new(service, assignment, v1::TaskKind::Drill);
    let mut limit = RateLimit::new(5, Duration::from_secs(600));
    loop {
        runs.wait_for_task().await;
        runs.start(1).await?;
        let Some(task) = runs.first() else { continue };
        runs.renew_during(limit.wait(env, "drill")).await;
        let _work = runs.renew_during(service.delay_reload()).await;
        let result = runs.renew_during(drill::run(service, config, &task, env)).await;
        if let Err(error) = &result {
            tracing::warn!(task = task.id, %error, "cannot run the drill");
        }
        runs.finish(result.err().map(|error| error.code().as_str().to_owned())).await;
    }
}
