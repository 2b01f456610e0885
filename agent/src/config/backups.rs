//! The `[backups]` table: the backup schedule.

use std::sync::Arc;

use proto::schedule::Schedule;
use serde::Deserialize;

/// Settings for scheduled backups.
#[derive(Debug, Clone)]
pub struct BackupsConfig {
    pub schedule: Arc<Schedule>,
    /// Maximum delay after the scheduled time, in milliseconds. Each cluster has its own offset.
    pub jitter_millis: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct RawBackups {
    schedule: Option<String>,
    time_zone: String,
    jitter_seconds: u64,
    pub(super) stale_after_hours: u64,
}

impl Default for RawBackups {
    fn default() -> Self {
        let time_zone = "UTC".to_owned();
        Self { schedule: None, time_zone, jitter_seconds: 600, stale_after_hours: 48 }
    }
}

/// The schedule value that leaves scheduling to an external system.
const NEVER: &str = "never";

/// One day. More jitter would defeat the schedule.
const JITTER_SECONDS_MAX: u64 = 24 * 3600;

impl RawBackups {
    /// Returns whether the config explicitly disables the schedule, as opposed to omitting it.
    pub(super) fn is_disabled(&self) -> bool {
        self.schedule.as_ref().is_some_and(|schedule| schedule.trim().eq_ignore_ascii_case(NEVER))
    }

    pub(super) fn check(&self, problems: &mut Vec<String>) -> Option<BackupsConfig> {
        if self.jitter_seconds > JITTER_SECONDS_MAX {
            problems.push(format!(
                "backups.jitter_seconds: {}: use 0 to {JITTER_SECONDS_MAX}",
                self.jitter_seconds
            ));
        }
        if self.stale_after_hours == 0 {
            problems.push("backups.stale_after_hours: 0: use at least 1".to_owned());
        }
        if self.is_disabled() {
            return None;
        }
        match Schedule::parse(self.schedule.as_deref()?, &self.time_zone) {
            Ok(schedule) => Some(BackupsConfig {
                schedule: Arc::new(schedule),
                jitter_millis: self.jitter_seconds.saturating_mul(1000),
            }),
            Err(problem) => {
                problems.push(format!("backups.{problem}"));
                None
            }
        }
    }
}
