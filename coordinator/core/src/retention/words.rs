//! Human-readable explanations of why a backup is kept or pruned. Times are shown in the policy's
//! time zone.

use std::collections::BTreeMap;

use proto_types::LogTime;

use super::calendar::{Period, Zone};
use super::keep::{Keep, Rule};
use super::policy::Plan;
use super::rules::{Grade, Reason};
use super::verdicts::Verdicts;
use crate::rows::PointRow;

impl<'a> Verdicts<'a> {
    /// Returns all backups, oldest first, with whether each is kept and the explanations.
    pub fn in_words(&self) -> Vec<(&'a PointRow, bool, Vec<String>)> {
        let utc = Zone::of(&jiff::tz::TimeZone::UTC);
        let (keep, zone) = match self.plan {
            Plan::Everything => (Keep::default(), &utc),
            Plan::Rules(keep, zone) => (keep, zone),
        };
        let mut chosen = BTreeMap::new();
        for (point, reasons) in self.all() {
            for rule in Rule::CALENDAR.into_iter().filter(|r| reasons.contains(&Reason::Rule(*r))) {
                chosen.insert((rule, zone.period(rule, point.committed)), point);
            }
        }
        let speaker = Speaker { keep, zone, chosen };
        let told = self.all().map(|(point, reasons)| match reasons {
            [] => (point, false, vec![speaker.why_not(point)]),
            _ => (point, true, reasons.iter().map(|why| speaker.why(point, *why)).collect()),
        });
        told.collect()
    }
}

struct Speaker<'a> {
    keep: Keep,
    zone: &'a Zone,
    /// The backup that each rule selects for each period.
    chosen: BTreeMap<(Rule, Period), &'a PointRow>,
}

impl Speaker<'_> {
    fn why(&self, point: &PointRow, reason: Reason<'_>) -> String {
        match reason {
            Reason::Newest => "newest backup".to_owned(),
            Reason::LastProved(source) => format!("last complete backup of {source}"),
            Reason::LastWhole => "last backup with every source complete".to_owned(),
            Reason::Rule(Rule::Last) => format!("one of the last {}", self.keep.get(Rule::Last)),
            Reason::Rule(Rule::Within) => {
                format!("within {} of the newest", Rule::Within.show(self.keep.get(Rule::Within)))
            }
            Reason::Rule(rule) => {
                let period = self.period(rule, point.committed);
                match Grade::of(&point.proofs) {
                    Grade::Proved => format!("newest complete backup of {period}"),
                    Grade::Unproved | Grade::Failed => {
                        format!("best backup of {period}, which has no complete backup")
                    }
                }
            }
            Reason::Oldest(rule) => {
                format!("oldest backup, kept while {} has unused slots", rule.as_str())
            }
            Reason::Held(until) => {
                format!("held until {}", self.time(until, "%Y-%m-%d %H:%M"))
            }
            Reason::Finding(kind) => format!("held while the finding {kind} is open"),
            Reason::BeforeShrinking => "the largest backup before the cluster shrank".to_owned(),
            Reason::Read(purpose) => format!("being read: {}", purpose.as_str()),
            Reason::StandsIn => "replaces a backup that has missing bundles".to_owned(),
            Reason::Awaited => "a pending or recently withdrawn change would keep it".to_owned(),
            Reason::NoPolicy => "no policy matches the cluster".to_owned(),
            Reason::Unrenewed => "held by its agent, which has not reported since".to_owned(),
            Reason::NoneWhole => "every backup of the cluster has missing bundles".to_owned(),
            Reason::Restored => "the finding `restored` is open".to_owned(),
            Reason::Frozen => "time is frozen".to_owned(),
        }
    }

    fn why_not(&self, point: &PointRow) -> String {
        let rival = Rule::CALENDAR.into_iter().find_map(|rule| {
            Some((rule, self.chosen.get(&(rule, self.zone.period(rule, point.committed)))?))
        });
        let Some((rule, rival)) = rival else {
            return format!("too old for every rule ({})", self.keep);
        };
        let (form, period) = match rule {
            Rule::Last | Rule::Within | Rule::Hourly => ("%H:%M", "in the same hour"),
            Rule::Daily => ("%H:%M", "on the same day"),
            Rule::Weekly => ("%-d %B %H:%M", "in the same week"),
            Rule::Monthly => ("%-d %B %H:%M", "in the same month"),
            Rule::Yearly => ("%-d %B %H:%M", "in the same year"),
        };
        let better = match Grade::of(&rival.proofs) {
            _ if rival.sequence > point.sequence => "is newer",
            Grade::Proved => "is complete",
            Grade::Unproved | Grade::Failed => "has no failed source",
        };
        format!(
            "{} (backup {}) {better} {period}",
            self.time(rival.committed, form),
            rival.sequence
        )
    }

    fn period(&self, rule: Rule, time: LogTime) -> String {
        self.time(
            time,
            match rule {
                Rule::Last | Rule::Within | Rule::Hourly => "the hour from %H:00 on %-d %B",
                Rule::Daily => "%A %-d %B",
                Rule::Weekly => "week %-V of %G",
                Rule::Monthly => "%B %Y",
                Rule::Yearly => "%Y",
            },
        )
    }

    fn time(&self, time: LogTime, form: &str) -> String {
        self.zone.local(time).strftime(form).to_string()
    }
}
