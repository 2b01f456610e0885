//! The `[backups]` table: the backup schedule, and the intervals of the sources.

use std::sync::Arc;

use backup::source::{SourceConfig, SourceTable};
use jiff::SignedDuration;
use proto::schedule::Schedule;
use serde::Deserialize;

use crate::interval::ReadInterval;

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

    /// Validates a source's `interval`. Returns `None` if the source is read only on the schedule.
    pub(super) fn interval(
        &self,
        text: Option<&str>,
        source: &SourceConfig,
        table: &mut SourceTable<'_>,
    ) -> Option<ReadInterval> {
        let Some(auto) = source.settings.auto_interval() else {
            if text.is_some() {
                let problem = "applies only to Vault, Consul and NeuVector sources: remove it";
                table.problem("interval", problem);
            }
            return None;
        };
        let text = text.unwrap_or("auto").trim().to_ascii_lowercase();
        let (millis, is_auto) = match (text.as_str(), text.parse::<SignedDuration>()) {
            (NEVER, _) => return None,
            ("auto", _) if self.is_disabled() => return None,
            ("auto", _) => (auto.as_secs() * 1000, true),
            (_, Ok(fixed)) if (60..=24 * 3600).contains(&fixed.as_secs()) => {
                (fixed.as_secs().unsigned_abs() * 1000, false)
            }
            _ => {
                let valid = "use \"auto\", \"never\", or a duration from \"1m\" to \"24h\"";
                table.problem("interval", format!("{text:?}: {valid}"));
                return None;
            }
        };
        Some(ReadInterval { millis, is_auto })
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
