//! Reads a policy's `schedule`, `rpo` and `drill`.

use coordinator_core::limits::SCHEDULE_BYTES_MAX;
use coordinator_core::{DRILL_INTERVALS, ProtectionSettings, RetentionRule};
use proto::schedule::Schedule;

use super::{PolicyFileReader, YamlMapFields, YamlNode, duration_seconds, quoted};

const DRILL_SECONDS_MIN: u64 = 3600;

impl PolicyFileReader {
    /// Returns the valid settings. `lines` also covers the invalid ones.
    pub(super) fn protection(
        &mut self,
        fields: &YamlMapFields<'_>,
        zone: &str,
    ) -> ProtectionSettings {
        let line = |key| fields.values.get(key).map_or(0, |(line, _)| *line);
        let lines = ["schedule", "rpo", "drill"].map(line);
        let schedule = fields.get("schedule").and_then(|node| self.schedule(node, zone));
        let rpo_seconds = fields.get("rpo").and_then(|node| self.rpo(node));
        let drill_seconds = fields.get("drill").and_then(|node| self.drill(node));
        if let (Some(schedule), Some(rpo)) = (&schedule, rpo_seconds) {
            let longest = schedule.longest_interval_millis() / 1000;
            // A backup takes time, so equal values would miss the RPO too.
            if longest >= rpo {
                let [longest, rpo] =
                    [longest, rpo].map(|it| RetentionRule::Within.format_value(it));
                let what = format!(
                    "the schedule cannot meet the RPO of {rpo} on line {}: up to {longest} pass \
                     between its runs, and a backup takes time too; run it more often, or raise rpo",
                    lines[1]
                );
                self.refuse::<()>(lines[0], what);
            }
        }
        ProtectionSettings {
            schedule: schedule.map(|schedule| schedule.to_message().pattern).unwrap_or_default(),
            rpo_seconds: rpo_seconds.unwrap_or(0),
            drill_seconds: drill_seconds.unwrap_or(0),
            lines,
        }
    }

    fn schedule(&mut self, node: &YamlNode, zone: &str) -> Option<Schedule> {
        let text = self.text(node, "schedule")?;
        let is_plain = text.len() <= SCHEDULE_BYTES_MAX && text.is_ascii();
        if !is_plain || text.split_whitespace().count() > 5 {
            let what = format!(
                "{} is not a valid schedule; use five cron fields of at most {SCHEDULE_BYTES_MAX} \
                 characters in total, such as \"0 * * * *\"",
                quoted(text)
            );
            return self.refuse(node.line, what);
        }
        Schedule::parse(text, zone).map_or_else(|problem| self.refuse(node.line, problem), Some)
    }

    /// Unlike in `within`, `m` means minutes here: misreading it cannot lose a backup.
    fn rpo(&mut self, node: &YamlNode) -> Option<u64> {
        let text = self.text(node, "rpo")?;
        duration_seconds(text).filter(|seconds| *seconds > 0).or_else(|| {
            let what = "is not a valid duration for rpo; use a value such as 15min, 2h or 7d";
            self.refuse(node.line, format!("{} {what}", quoted(text)))
        })
    }

    fn drill(&mut self, node: &YamlNode) -> Option<u64> {
        let text = self.text(node, "drill")?;
        let named = DRILL_INTERVALS.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
        let seconds = named.map(|(_, seconds)| *seconds).or_else(|| duration_seconds(text));
        seconds.filter(|seconds| *seconds >= DRILL_SECONDS_MIN).or_else(|| {
            let what = "is not a valid interval for drill; use daily, weekly, monthly, or a duration \
                        of at least 1h";
            self.refuse(node.line, format!("{} {what}", quoted(text)))
        })
    }
}
