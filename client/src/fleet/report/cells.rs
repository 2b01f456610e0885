//! The wording that the text and HTML forms of the report share. Nothing here is escaped.

use jiff::tz::TimeZone;

use super::{
    ClusterProblem, ClusterReport, DrillReport, DrillSignature, FleetReport, MissingCluster,
    RpoReport, RpoResult,
};
use crate::datetime::{duration, rfc3339_to_local as local};
use crate::fleet::findings::FindingView;

pub const RPO_NOTE: &str = "Each cluster's current RPO is applied to the whole period.";

/// Formats an RFC 3339 time with its UTC offset, for readers in other time zones.
fn with_offset(time: &str, zone: &TimeZone) -> String {
    time.parse::<jiff::Timestamp>().map_or(time.to_owned(), |time| {
        time.to_zoned(zone.clone()).strftime("%Y-%m-%d %H:%M %:z").to_string()
    })
}

/// Returns the labeled facts at the top of the report.
pub fn heading(report: &FleetReport, zone: &TimeZone) -> [(&'static str, String); 4] {
    let (since, generated) =
        (with_offset(&report.since, zone), with_offset(&report.generated, zone));
    let selection = report.selection.as_deref().unwrap_or("all");
    let clusters = match &report.cluster_limit {
        Some(limit) => format!("{selection} (cluster limit: {limit})"),
        None => selection.to_owned(),
    };
    [
        ("Fleet", format!("{} ({})", report.fleet, report.fleet_id)),
        ("Clusters", clusters),
        ("Period", format!("{since} to {generated}")),
        ("Generated", generated),
    ]
}

pub fn name(cluster: &ClusterReport) -> String {
    format!("{}{}", cluster.cluster, if cluster.revoked { " (revoked)" } else { "" })
}

pub fn rpo(rpo: &RpoReport) -> String {
    rpo.rpo_ms.map_or("-".to_owned(), duration)
}

pub fn rpo_result(rpo: &RpoReport, zone: &TimeZone) -> String {
    match rpo.result {
        RpoResult::Missed => "missed".to_owned(),
        RpoResult::NoBackup => "no complete backup".to_owned(),
        RpoResult::NoRpo => "no RPO".to_owned(),
        RpoResult::MetSince => {
            format!("met since {}", local(rpo.known_since.as_deref().unwrap_or("-"), zone))
        }
        RpoResult::Met => "met".to_owned(),
    }
}

/// Rounds up, so that a gap that missed the RPO never looks equal to it.
fn whole_seconds(millis: u64) -> String {
    duration(millis.saturating_add(999))
}

pub fn longest_gap(rpo: &RpoReport) -> String {
    let Some(gap) = &rpo.longest_gap else { return "-".to_owned() };
    let source = gap.source.as_deref().unwrap_or("no backup");
    let ongoing = if gap.ended.is_none() { ", ongoing" } else { "" };
    format!("{} ({source}{ongoing})", whole_seconds(gap.duration_ms))
}

pub fn last_drill(cluster: &ClusterReport) -> String {
    let result = match &cluster.last_drill {
        None => "never",
        Some(drill) if drill.signature.is_bad() => "bad signature",
        Some(drill) if drill.passed => "passed",
        Some(_) => "failed",
    };
    let is_overdue = cluster.problems.contains(&ClusterProblem::DrillOverdue);
    format!("{result}{}", if is_overdue { ", overdue" } else { "" })
}

pub fn retention(cluster: &ClusterReport) -> String {
    let rules = cluster.retention.iter().map(|it| format!("{}: {}", it.rule, it.display_value()));
    let rules: Vec<String> = rules.collect();
    let rules = if rules.is_empty() { "all backups".to_owned() } else { rules.join(", ") };
    match &cluster.locked_until {
        Some(time) => format!("{rules}; locked until {} UTC", local(time, &TimeZone::UTC)),
        None => rules,
    }
}

pub const fn missing_reason(missing: &MissingCluster) -> &'static str {
    if missing.enrolled { "enrolled, but has no backup" } else { "not enrolled" }
}

pub fn drills(report: &FleetReport) -> impl Iterator<Item = &DrillReport> {
    report.clusters.iter().flat_map(|it| it.last_drill.iter().chain(&it.last_supplementary_drill))
}

/// Returns the backup, result, depth, items, duration, time, runner and signature of a drill.
pub fn drill_row(drill: &DrillReport, zone: &TimeZone) -> [String; 8] {
    let signature = match drill.signature {
        DrillSignature::Verified => "verified",
        DrillSignature::Unpinned => "valid, key not pinned",
        DrillSignature::OldKey => "valid, old key",
        DrillSignature::UserCertificate => "valid, issuer not checked",
        DrillSignature::WrongKey => "not the pinned key",
        DrillSignature::Invalid => "invalid",
    };
    [
        drill.point.clone(),
        match drill.passed {
            true => "passed".to_owned(),
            false => format!("failed: {}", drill.error.as_deref().unwrap_or("no result")),
        },
        drill.depth.to_owned(),
        drill.items.to_string(),
        whole_seconds(drill.duration_ms.max(1)),
        local(&drill.finished, zone),
        drill.user.clone().unwrap_or_else(|| "(agent)".to_owned()),
        signature.to_owned(),
    ]
}

pub fn findings(report: &FleetReport) -> impl Iterator<Item = &FindingView> {
    report.fleet_findings.iter().chain(report.clusters.iter().flat_map(|it| &it.findings))
}

/// Returns the scope, severity, kind, start and message of a finding.
pub fn finding_row(finding: &FindingView, zone: &TimeZone) -> [String; 5] {
    [
        finding.cluster.clone().unwrap_or_else(|| finding.scope()),
        finding.severity.to_owned(),
        finding.kind.clone(),
        local(&finding.since, zone),
        finding.message.clone(),
    ]
}
