//! Runs scheduled backups.
//!
//! Independently of the schedule, a source is also backed up once initially, after its
//! configuration changes, and after a crash loop. Each cluster has a fixed offset within the configured
//! jitter, so that the clusters of a fleet do not all start at once. Runs missed while the agent was
//! down result in one catch-up backup.

pub(crate) mod missing_schedule;

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use proto::env::Env;
use proto::schedule::Schedule;
use proto_types::{ClusterId, Code, LogTime};

use crate::backup::{failed_sources, incomplete_sources};
use crate::backup_error::BackupError;
use crate::config::Config;
use crate::local_api::LocalAgentService;

/// Maximum sleep between schedule checks, because the wall clock can change.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Retry delay after a failed backup.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Maximum retry delay. The delay doubles while a source is unreachable, because each attempt
/// creates a backup.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3600);
const INCOMPLETE_RETRY_DELAY_MAX: Duration = Duration::from_secs(240);
/// Time allowed for the watches, if any, to trigger the first backup once they have synced. The
/// limit prevents an unreachable cluster from blocking backups of the other sources.
const WATCH_GRACE_MILLIS: u64 = 60_000;
const RESUME_INTERVAL_MILLIS: u64 = 3_600_000;

/// Returns the cluster's fixed offset from the scheduled times, which is less than `jitter_millis`.
pub(crate) fn delay_millis(cluster: ClusterId, jitter_millis: u64) -> u64 {
    // The cluster ID is random, so its first bytes serve as a hash.
    let bytes: [u8; 8] = std::array::from_fn(|place| cluster.as_bytes()[place]);
    u64::from_le_bytes(bytes) % jitter_millis.max(1)
}

/// Returns the scheduled time for which a backup is due, given the time of the last completed run.
/// Any number of missed runs result in one backup.
pub(crate) fn due(
    schedule: &Schedule,
    delay_millis: u64,
    now: LogTime,
    made: Option<LogTime>,
) -> Option<LogTime> {
    let shifted = LogTime::from_millis(now.as_millis().saturating_sub(delay_millis));
    // Ignore a time in the future. It came from a clock that was ahead, so the real time is
    // unknown.
    let made = made.filter(|made| *made <= now);
    schedule.last(shifted).filter(|time| made.is_none_or(|made| made < *time))
}

/// Runs backups as they become due. Returns only on a fatal error.
pub(crate) async fn run(service: &LocalAgentService, config: &Config, env: &Env) -> BackupError {
    if let Some(finding) = missing_schedule::finding(config)
        && !service.assignment().has_schedule()
    {
        tracing::warn!(remedy = finding.remedy, "{}", finding.message);
    }
    match run_schedule(service, config, env).await {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

async fn run_schedule(
    service: &LocalAgentService,
    config: &Config,
    env: &Env,
) -> Result<Infallible, BackupError> {
    let cluster = service.wait_for_cluster().await;
    let file = config.state_dir.join("scheduled");
    let schedule = config.backups.as_ref();
    let delay = schedule.map_or(0, |backups| delay_millis(cluster, backups.jitter_millis));
    let first_from = env.clock.elapsed_millis()
        + if missing_schedule::watches_any_source(config) { WATCH_GRACE_MILLIS } else { 0 };
    let mut made = read(env, file.clone()).await;
    let mut pause = RETRY_DELAY;
    // The scheduled time whose backup has not completed yet.
    let mut pending = None;
    // A recovered fleet can ask for one backup in this interval (invariant M1).
    let mut resume_from = first_from;
    loop {
        let now = env.clock.now();
        let is_first = !config.is_schedule_disabled
            && env.clock.elapsed_millis() >= first_from
            && (service.lacks_a_source() || service.crashes.is_looping());
        let resumes = !config.is_schedule_disabled
            && env.clock.elapsed_millis() >= resume_from
            && service.assignment().needs_backup();
        if resumes {
            resume_from = env.clock.elapsed_millis() + RESUME_INTERVAL_MILLIS;
        }
        let by_schedule = schedule.and_then(|backups| due(&backups.schedule, delay, now, made));
        pending = by_schedule.or(pending).or((is_first || resumes).then_some(now));
        if let Some(time) = pending {
            match service.back_up_all().await {
                // The other sources were backed up; retry for the rest. An incomplete source may be
                // permanently unreadable, so it is retried only three times.
                Ok(backup)
                    if failed_sources(&backup).next().is_some()
                        || incomplete_sources(&backup).next().is_some()
                            && pause <= INCOMPLETE_RETRY_DELAY_MAX =>
                {
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(RETRY_DELAY_MAX);
                }
                Ok(_) => {
                    (made, pending, pause) = (Some(time), None, RETRY_DELAY);
                    write(env, file.clone(), time).await;
                }
                // A newer agent is active for the cluster.
                Err(error) if error.code() == Code::StaleEpoch => return Err(error),
                // The backup has already logged the error.
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
            continue;
        }
        let wait = schedule.and_then(|backups| wait_millis(&backups.schedule, delay, now));
        tokio::time::sleep(
            wait.map_or(CHECK_INTERVAL_MAX, Duration::from_millis).min(CHECK_INTERVAL_MAX),
        )
        .await;
    }
}

/// Returns the time until the next scheduled backup.
pub(crate) fn wait_millis(schedule: &Schedule, delay: u64, now: LogTime) -> Option<u64> {
    let shifted = LogTime::from_millis(now.as_millis().saturating_sub(delay));
    schedule.next(shifted).map(|next| next.millis_since(shifted))
}

/// Reads the scheduled time of the last completed run. An unreadable file only causes one extra
/// backup.
async fn read(env: &Env, file: PathBuf) -> Option<LogTime> {
    let text = env.blocking("read schedule state", move || std::fs::read_to_string(file)).await;
    text.ok()?.ok()?.trim().parse().ok().map(LogTime::from_millis)
}

async fn write(env: &Env, file: PathBuf, time: LogTime) {
    let text = format!("{}\n", time.as_millis());
    let written = env
        .blocking("save schedule state", move || backup::files::replace(&file, text.as_bytes()))
        .await;
    if let Ok(Err(error)) = written {
        tracing::warn!(%error, "cannot record that the scheduled backup completed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> LogTime {
        let millis = text.parse::<jiff::Timestamp>().unwrap().as_millisecond();
        LogTime::from_millis(u64::try_from(millis).unwrap())
    }

    #[test]
    fn schedule_runs_once_per_slot_and_coalesces_missed_runs() {
        let schedule = Schedule::parse("30 2 * * *", "Europe/Berlin").unwrap();
        let today = at("2026-11-21T01:30:00Z");
        for (now, delay_minutes, made, expected) in [
            ("2026-11-21T01:29:59Z", 0, Some("2026-11-20T01:30:00Z"), None),
            ("2026-11-21T01:30:00Z", 0, Some("2026-11-20T01:30:00Z"), Some(today)),
            ("2026-11-21T09:00:00Z", 0, Some("2026-11-21T01:30:00Z"), None),
            // A week of runs was missed, or there was no previous run.
            ("2026-11-21T09:00:00Z", 0, Some("2026-11-14T01:30:00Z"), Some(today)),
            ("2026-11-21T09:00:00Z", 0, None, Some(today)),
            // The cluster's jitter offset applies.
            ("2026-11-21T01:39:59Z", 10, Some("2026-11-20T01:30:00Z"), None),
            ("2026-11-21T01:40:00Z", 10, Some("2026-11-20T01:30:00Z"), Some(today)),
            // A clock that was ahead causes one extra backup instead of suspending backups.
            ("2026-11-21T09:00:00Z", 0, Some("2026-11-22T01:30:00Z"), Some(today)),
        ] {
            let found = due(&schedule, delay_minutes * 60_000, at(now), made.map(at));
            assert_eq!(found, expected, "{now} {delay_minutes} {made:?}");
        }
    }

    #[test]
    fn schedule_jitter_is_spread_and_stable_per_cluster() {
        let id = |first: u8| ClusterId::from_slice(&[first; 16]).unwrap();
        assert_eq!(delay_millis(id(1), 0), 0);
        let delays: std::collections::BTreeSet<u64> =
            (0..100).map(|first| delay_millis(id(first), 600_000)).collect();
        assert!(delays.len() > 90 && delays.iter().all(|delay| *delay < 600_000), "{delays:?}");
        assert_eq!(delay_millis(id(9), 600_000), delay_millis(id(9), 600_000));
    }
}
