//! Backups by schedule, and whatever that says the first one of each source, and one after its table in the
//! config changed. Each cluster has its own moment within the time that the config allows, so that a fleet does not back up in one second.
//! What was missed while the agent did not run is made up for once.

mod nothing_due;

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use proto::env::Env;
use proto::schedule::Schedule;
use proto_types::{ClusterId, Code, LogTime};

use crate::backup::{BackupError, failed_sources, unproved_sources};
use crate::config::{BackupsConfig, Config};
use crate::home;
use crate::local::Local;

pub(crate) use nothing_due::finding as nothing_due;

/// A clock may be set meanwhile: nobody sleeps for longer than this.
const LOOK_MAX: Duration = Duration::from_secs(30);
/// After a backup that failed.
const PAUSE: Duration = Duration::from_secs(60);
/// The pause is doubled while a source stays out of reach, up to this: each try makes a point.
const PAUSE_MAX: Duration = Duration::from_secs(3600);
const UNPROVED_MAX: Duration = Duration::from_secs(240);
/// While there is no session yet.
const PAUSE_SHORT: Duration = Duration::from_secs(1);
/// So long the first backup is left to the watches, where there are any: they make it as soon as they know
/// the cluster. One that cannot be reached must not keep the other sources from being backed up.
const WATCHES_MILLIS: u64 = 60_000;

/// How long after the schedule's times this cluster's backups are made: always the same, below
/// `jitter_millis`. Pure.
fn delay_millis(cluster: ClusterId, jitter_millis: u64) -> u64 {
    // Its id is random: a part of it is as good as any hash.
    let bytes: [u8; 8] = std::array::from_fn(|place| cluster.as_bytes()[place]);
    u64::from_le_bytes(bytes) % jitter_millis.max(1)
}

/// The time of the schedule whose backup is due, by the last that was made for one. However many
/// were missed, it is one. Pure.
fn due(
    schedule: &Schedule,
    delay_millis: u64,
    now: LogTime,
    made: Option<LogTime>,
) -> Option<LogTime> {
    let shifted = LogTime::from_millis(now.as_millis().saturating_sub(delay_millis));
    // One that was made in the future was made by a clock that was ahead: nobody knows when.
    let made = made.filter(|made| *made <= now);
    schedule.last(shifted).filter(|time| made.is_none_or(|made| made < *time))
}

/// Makes backups as they are due. Returns only what the agent may not go on after.
pub(crate) async fn keep(service: &Local, config: &Config, env: &Env) -> BackupError {
    if let Some(finding) = nothing_due(config) {
        tracing::warn!(remedy = finding.remedy, "{}", finding.message);
    }
    match keep_on(service, config, env).await {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

async fn keep_on(service: &Local, config: &Config, env: &Env) -> Result<Infallible, BackupError> {
    let cluster = loop {
        match service.cluster() {
            Some(cluster) => break cluster,
            None => tokio::time::sleep(PAUSE_SHORT).await,
        }
    };
    let file = config.state_dir.join("scheduled");
    let schedule = config.backups.as_ref();
    let delay = schedule.map_or(0, |backups| delay_millis(cluster, backups.jitter_millis));
    let first_from = env.clock.elapsed_millis()
        + if nothing_due::follows_any(config) { WATCHES_MILLIS } else { 0 };
    let mut made = read(env, file.clone()).await;
    let mut pause = PAUSE;
    // The time whose backup is not whole yet.
    let mut owed = None;
    loop {
        let now = env.clock.now();
        let is_first = !config.asks_for_no_schedule
            && env.clock.elapsed_millis() >= first_from
            && service.lacks_a_source();
        let by_schedule = schedule.and_then(|backups| due(&backups.schedule, delay, now, made));
        owed = by_schedule.or(owed).or(is_first.then_some(now));
        if let Some(time) = owed {
            match service.back_up_all().await {
                // The others are in a point; this one is tried again. What cannot be read may be so for good, and is
                // tried three times.
                Ok(point)
                    if failed_sources(&point).next().is_some()
                        || unproved_sources(&point).next().is_some() && pause <= UNPROVED_MAX =>
                {
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
                Ok(_) => {
                    (made, owed, pause) = (Some(time), None, PAUSE);
                    write(env, file.clone(), time).await;
                }
                // A newer agent of the cluster is active.
                Err(error) if error.code() == Code::StaleEpoch => return Err(error),
                // Told by whoever made the backup.
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
            continue;
        }
        let wait = schedule.and_then(|backups| wait_millis(backups, delay, now));
        tokio::time::sleep(wait.map_or(LOOK_MAX, Duration::from_millis).min(LOOK_MAX)).await;
    }
}

fn wait_millis(backups: &BackupsConfig, delay: u64, now: LogTime) -> Option<u64> {
    let shifted = LogTime::from_millis(now.as_millis().saturating_sub(delay));
    backups.schedule.next(shifted).map(|next| next.millis_since(shifted))
}

/// For which time the last backup was made. One that cannot be read costs a backup more.
async fn read(env: &Env, file: PathBuf) -> Option<LogTime> {
    let text = env.blocking("read schedule state", move || std::fs::read_to_string(file)).await;
    text.ok()?.ok()?.trim().parse().ok().map(LogTime::from_millis)
}

async fn write(env: &Env, file: PathBuf, time: LogTime) {
    let text = format!("{}\n", time.as_millis());
    let written =
        env.blocking("save schedule state", move || home::replace(&file, text.as_bytes())).await;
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
    fn schedule_makes_one_backup_per_time_and_one_for_all_that_were_missed() {
        let schedule = Schedule::parse("30 2 * * *", "Europe/Berlin").unwrap();
        let today = at("2026-11-21T01:30:00Z");
        for (now, delay_minutes, made, expected) in [
            ("2026-11-21T01:29:59Z", 0, Some("2026-11-20T01:30:00Z"), None),
            ("2026-11-21T01:30:00Z", 0, Some("2026-11-20T01:30:00Z"), Some(today)),
            ("2026-11-21T09:00:00Z", 0, Some("2026-11-21T01:30:00Z"), None),
            // A week was missed, or it never ran.
            ("2026-11-21T09:00:00Z", 0, Some("2026-11-14T01:30:00Z"), Some(today)),
            ("2026-11-21T09:00:00Z", 0, None, Some(today)),
            // This cluster's own moment.
            ("2026-11-21T01:39:59Z", 10, Some("2026-11-20T01:30:00Z"), None),
            ("2026-11-21T01:40:00Z", 10, Some("2026-11-20T01:30:00Z"), Some(today)),
            // A clock that was ahead makes one more, and not none for as long.
            ("2026-11-21T09:00:00Z", 0, Some("2026-11-22T01:30:00Z"), Some(today)),
        ] {
            let found = due(&schedule, delay_minutes * 60_000, at(now), made.map(at));
            assert_eq!(found, expected, "{now} {delay_minutes} {made:?}");
        }
    }

    #[test]
    fn schedule_spreads_clusters_over_the_jitter_and_each_stays_at_its_moment() {
        let id = |first: u8| ClusterId::from_slice(&[first; 16]).unwrap();
        assert_eq!(delay_millis(id(1), 0), 0);
        let delays: std::collections::BTreeSet<u64> =
            (0..100).map(|first| delay_millis(id(first), 600_000)).collect();
        assert!(delays.len() > 90 && delays.iter().all(|delay| *delay < 600_000), "{delays:?}");
        assert_eq!(delay_millis(id(9), 600_000), delay_millis(id(9), 600_000));
    }
}
