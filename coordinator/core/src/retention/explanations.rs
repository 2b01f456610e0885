//! Human-readable explanations of why a backup is kept or pruned. Times are shown in the policy's
//! time zone.

use std::collections::BTreeMap;

use proto_types::LogTime;

use super::rules::{BackupGrade, KeepReason};
use super::verdicts::RetentionVerdicts;
use crate::model::{
    BackupRow, CalendarPeriod, PolicyTimeZone, ReadPurpose, RetentionPlan, RetentionRule,
    RetentionRuleSet,
};

impl<'a> RetentionVerdicts<'a> {
    /// Returns all backups, oldest first, with whether each is kept and the explanations.
    pub fn explanations(&self) -> Vec<(&'a BackupRow, bool, Vec<String>)> {
        let utc = PolicyTimeZone::of(&jiff::tz::TimeZone::UTC);
        let (keep, zone) = match self.plan {
            RetentionPlan::Everything => (RetentionRuleSet::default(), &utc),
            RetentionPlan::Rules(keep, zone) => (keep, zone),
        };
        let mut chosen = BTreeMap::new();
        for (backup, reasons) in self.all() {
            for rule in RetentionRule::CALENDAR
                .into_iter()
                .filter(|r| reasons.contains(&KeepReason::Rule(*r)))
            {
                chosen.insert((rule, zone.period(rule, backup.committed)), backup);
            }
        }
        let explainer = VerdictExplainer { keep, zone, chosen };
        let explained = self.all().map(|(backup, reasons)| match reasons {
            [] => (backup, false, vec![explainer.explain_pruned(backup)]),
            _ => (
                backup,
                true,
                reasons.iter().map(|reason| explainer.explain_kept(backup, *reason)).collect(),
            ),
        });
        explained.collect()
    }
}

struct VerdictExplainer<'a> {
    keep: RetentionRuleSet,
    zone: &'a PolicyTimeZone,
    /// The backup that each rule selects for each period.
    chosen: BTreeMap<(RetentionRule, CalendarPeriod), &'a BackupRow>,
}

impl VerdictExplainer<'_> {
    fn explain_kept(&self, backup: &BackupRow, reason: KeepReason<'_>) -> String {
        match reason {
            KeepReason::Newest => "newest backup".to_owned(),
            KeepReason::LastComplete(source) => format!("last complete backup of {source}"),
            KeepReason::LastWhole => "last backup with every source complete".to_owned(),
            KeepReason::Rule(RetentionRule::Last) => {
                format!("one of the last {}", self.keep.get(RetentionRule::Last))
            }
            KeepReason::Rule(RetentionRule::Within) => {
                format!(
                    "within {} of the newest",
                    RetentionRule::Within.format_value(self.keep.get(RetentionRule::Within))
                )
            }
            KeepReason::Rule(rule) => {
                let period = self.period(rule, backup.committed);
                match BackupGrade::of(&backup.source_statuses) {
                    BackupGrade::Complete => format!("newest complete backup of {period}"),
                    BackupGrade::Incomplete | BackupGrade::Failed => {
                        format!("best backup of {period}, which has no complete backup")
                    }
                }
            }
            KeepReason::Oldest(rule) => {
                format!("oldest backup, kept while {} has unused slots", rule.as_str())
            }
            KeepReason::Held(until) => {
                format!("held until {}", self.time(until, "%Y-%m-%d %H:%M"))
            }
            KeepReason::Finding(kind) => format!("held while the finding {kind} is open"),
            KeepReason::BeforeShrinking => {
                "the largest backup before the cluster shrank".to_owned()
            }
            KeepReason::Drilled => "newest backup that passed a drill".to_owned(),
            KeepReason::Read(ReadPurpose::Read) => "being read".to_owned(),
            KeepReason::Read(purpose) => format!("being read: {}", purpose.as_str()),
            KeepReason::Substitute => "replaces a backup that has missing bundles".to_owned(),
            KeepReason::AgentTime => "the rules would keep it by its agent's clock".to_owned(),
            KeepReason::Awaited => {
                "a pending or recently withdrawn change would keep it".to_owned()
            }
            KeepReason::NoPolicy => "no policy sets `keep` for the cluster".to_owned(),
            KeepReason::Unrenewed => "held by its agent, which has not reported since".to_owned(),
            KeepReason::NoneWhole => "every backup of the cluster has missing bundles".to_owned(),
            KeepReason::Restored => "the finding `restored` is open".to_owned(),
            KeepReason::Frozen => "time is frozen".to_owned(),
        }
    }

    fn explain_pruned(&self, backup: &BackupRow) -> String {
        let rival = RetentionRule::CALENDAR.into_iter().find_map(|rule| {
            Some((rule, self.chosen.get(&(rule, self.zone.period(rule, backup.committed)))?))
        });
        let Some((rule, rival)) = rival else {
            return format!("too old for every rule ({})", self.keep);
        };
        let (form, period) = match rule {
            RetentionRule::Last | RetentionRule::Within | RetentionRule::Hourly => {
                ("%H:%M", "in the same hour")
            }
            RetentionRule::Daily => ("%H:%M", "on the same day"),
            RetentionRule::Weekly => ("%-d %B %H:%M", "in the same week"),
            RetentionRule::Monthly => ("%-d %B %H:%M", "in the same month"),
            RetentionRule::Yearly => ("%-d %B %H:%M", "in the same year"),
        };
        let better = match BackupGrade::of(&rival.source_statuses) {
            _ if rival.sequence > backup.sequence => "is newer",
            BackupGrade::Complete => "is complete",
            BackupGrade::Incomplete | BackupGrade::Failed => "has no failed source",
        };
        format!(
            "{} (backup {}) {better} {period}",
            self.time(rival.committed, form),
            rival.sequence
        )
    }

    fn period(&self, rule: RetentionRule, time: LogTime) -> String {
        self.time(
            time,
            match rule {
                RetentionRule::Last | RetentionRule::Within | RetentionRule::Hourly => {
                    "the hour from %H:00 on %-d %B"
                }
                RetentionRule::Daily => "%A %-d %B",
                RetentionRule::Weekly => "week %-V of %G",
                RetentionRule::Monthly => "%B %Y",
                RetentionRule::Yearly => "%Y",
            },
        )
    }

    fn time(&self, time: LogTime, form: &str) -> String {
        self.zone.local(time).strftime(form).to_string()
    }
}
