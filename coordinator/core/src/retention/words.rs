//! Why a point stays or goes, for people. Times are those of the policy's zone.

use std::collections::BTreeMap;

use proto_types::LogTime;

use super::calendar::{Period, Zone};
use super::keep::{Keep, Rule};
use super::policy::Plan;
use super::rules::{Grade, Reason};
use super::verdicts::Verdicts;
use crate::rows::PointRow;

impl<'a> Verdicts<'a> {
    /// All points, oldest first: whether each stays, and why or why not.
    #[must_use]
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
    /// The point that each rule wants of each period.
    chosen: BTreeMap<(Rule, Period), &'a PointRow>,
}

impl Speaker<'_> {
    fn why(&self, point: &PointRow, reason: Reason<'_>) -> String {
        match reason {
            Reason::Newest => "the newest point".to_owned(),
            Reason::LastProved(source) => format!("last proved of {source}"),
            Reason::LastWhole => "last with every source proved".to_owned(),
            Reason::Rule(Rule::Last) => format!("one of the last {}", self.keep.get(Rule::Last)),
            Reason::Rule(Rule::Within) => {
                format!("within {} of the newest", Rule::Within.show(self.keep.get(Rule::Within)))
            }
            Reason::Rule(rule) => {
                let period = self.period(rule, point.committed);
                match Grade::of(&point.proofs) {
                    Grade::Proved => format!("newest proved of {period}"),
                    Grade::Unproved | Grade::Failed => {
                        format!("best of {period}, where none is proved")
                    }
                }
            }
            Reason::Oldest(rule) => format!("the oldest, while {} has places left", rule.as_str()),
            Reason::Held(until) => {
                format!("held until {}", self.time(until, "%Y-%m-%d %H:%M"))
            }
            Reason::Finding(kind) => format!("held while the finding {kind} is open"),
            Reason::BeforeShrinking => "the largest backup before the cluster shrank".to_owned(),
            Reason::Read(purpose) => format!("being read: {}", purpose.as_str()),
            Reason::StandsIn => "stands in for a point that lacks bundles".to_owned(),
            Reason::Awaited => {
                "a change that waits, or was withdrawn lately, would keep it".to_owned()
            }
            Reason::NoPolicy => "no policy names the cluster".to_owned(),
            Reason::Unrenewed => "held by its agent, which has been silent since".to_owned(),
            Reason::NoneWhole => "every point of the cluster lacks bundles".to_owned(),
            Reason::Restored => "the finding `restored` stands".to_owned(),
            Reason::Frozen => "time is frozen".to_owned(),
        }
    }

    fn why_not(&self, point: &PointRow) -> String {
        let rival = Rule::CALENDAR.into_iter().find_map(|rule| {
            Some((rule, self.chosen.get(&(rule, self.zone.period(rule, point.committed)))?))
        });
        let Some((rule, rival)) = rival else {
            return format!("older than any rule reaches ({})", self.keep);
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
            Grade::Proved => "is proved",
            Grade::Unproved | Grade::Failed => "has no failed source",
        };
        format!("{} (point {}) {better} {period}", self.time(rival.committed, form), rival.sequence)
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
