//! Reads each source that has an `interval` when it is due, and reports stretched intervals.

use std::time::Duration;

use backup::source::findings::raise;
use proto::env::Env;
use proto::v1;
use proto_types::{ByteCount, Code, count};

use crate::assignment::Assignment;
use crate::backup_error::BackupError;
use crate::config::Config;
use crate::finding_kinds::INTERVAL_STRETCHED;
use crate::interval::{DAILY_BYTES, ReadInterval, ReadLimit};
use crate::local_api::LocalAgentService;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of sources that fit in a finding's message.
const NAMED_MAX: usize = 5;

/// Runs the reads as they become due. Returns only on a fatal error.
pub(crate) async fn run(service: &LocalAgentService, config: &Config, env: &Env) -> BackupError {
    if config.intervals.is_empty() {
        return std::future::pending().await;
    }
    service.wait_for_cluster().await;
    loop {
        for (source, interval) in &config.intervals {
            match read_if_due(service, source, *interval, env).await {
                Ok(()) => {}
                // A newer agent is active for the cluster.
                Err(error) if error.code() == Code::StaleEpoch => return error,
                Err(error) => tracing::warn!(source, %error, "cannot back up at the interval"),
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn read_if_due(
    service: &LocalAgentService,
    source: &str,
    interval: ReadInterval,
    env: &Env,
) -> Result<(), BackupError> {
    // A running backup of all sources may make this read unnecessary.
    let _turn = service.wait_for_turn().await;
    let (assignment, now) = (service.assignment(), env.clock.now());
    let mut history = assignment.read_history(source);
    history.observe(now, service.read_time(source));
    assignment.set_read_history(source, history);
    let is_possible = service.heartbeat_sender().is_confirmed() && !service.crashes.is_looping();
    let is_wanted = !interval.is_auto || assignment.has_retention() == Some(true);
    if !(is_possible && is_wanted && history.is_due(interval, now)) {
        return Ok(());
    }
    let result = service.back_up_source(source).await;
    match &result {
        Ok((backup, took_millis)) => history.record_read(now, *took_millis, backup.added_bytes),
        Err(_) => history.record_failure(now),
    }
    assignment.set_read_history(source, history);
    assignment.save().await;
    result.map(drop)
}

/// Returns the finding about the sources that are read less often than their interval asks.
pub(crate) fn finding(config: &Config, assignment: &Assignment) -> Option<v1::Finding> {
    let describe = |(source, interval): (&String, &ReadInterval)| {
        if interval.is_auto && !assignment.has_retention()? {
            return Some(format!(
                "{source} is read only on its schedule, because the coordinators report no \
                 retention policy for the cluster"
            ));
        }
        let (wait, limit) = assignment.read_history(source).wait_millis(*interval);
        let cause = match limit {
            ReadLimit::Interval => return None,
            ReadLimit::Failures => "its last reads failed".to_owned(),
            ReadLimit::Load => "reading it may take only 2% of the time".to_owned(),
            ReadLimit::Storage => format!("it may add only {} a day", ByteCount::new(DAILY_BYTES)),
        };
        let wait = match wait / 60_000 {
            minutes if minutes <= interval.millis / 60_000 => return None,
            minutes @ ..120 => count(minutes, "minute"),
            minutes => count(minutes / 60, "hour"),
        };
        Some(format!("{source} is read every {wait} between scheduled backups, because {cause}"))
    };
    let all: Vec<String> = config.intervals.iter().filter_map(describe).take(NAMED_MAX).collect();
    (!all.is_empty()).then(|| raise(&INTERVAL_STRETCHED, "", all.join("; ")))
}
