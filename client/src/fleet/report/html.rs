//! Renders the report as one printable HTML file without scripts or external resources.

use backup::text::escape::plain;
use jiff::tz::TimeZone;

use super::{ClusterProblem, ClusterReport, FleetReport, RpoResult, cells};
use crate::datetime::rfc3339_to_local as local;

const STYLE: &str = include_str!("report.css");

const CLUSTER_COLUMNS: [&str; 8] = [
    "Cluster",
    "Protected",
    "RPO",
    "RPO result",
    "Longest gap",
    "Last drill",
    "Retention",
    "Open findings",
];
const DRILL_COLUMNS: [&str; 8] =
    ["Backup", "Result", "Depth", "Items", "Duration", "Finished", "Run by", "Signature"];
const FINDING_COLUMNS: [&str; 5] = ["Scope", "Severity", "Finding", "Since", "Message"];

const NOTES: [&str; 5] = [
    "A cluster is protected if every source has a complete and intact backup within its RPO (24 hours \
     without one), no loss, failure or critical finding affects it, and no drill is overdue.",
    "The recovery point objective (RPO) is the longest time that a source may go without a complete \
     backup. \"Met since\" means that there are no records for the earlier part of the period.",
    "A drill tests a backup. At depth \"decrypt\", every item was decrypted. At \"validate\", every \
     item was also validated. At \"restore\", the Kubernetes objects were restored into a scratch \
     cluster and compared.",
    "A \"verified\" drill is signed with the cluster's key, as pinned on the machine that generated \
     this report. For a \"valid\" signature, only the coordinators' records show whose key it is.",
    "All other data comes from the coordinators. This file itself is not signed.",
];

fn escape(text: &str) -> String {
    let text = plain(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    text.replace('"', "&quot;").replace('\'', "&#39;")
}

fn element(name: &str, text: &str) -> String {
    format!("<{name}>{}</{name}>", escape(text))
}

/// Returns a table cell, with an optional second line in small print.
fn cell(text: &str, detail: &str, is_problem: bool) -> String {
    let class = if is_problem { " class=\"problem\"" } else { "" };
    let detail = if detail.is_empty() { String::new() } else { element("small", detail) };
    format!("<td{class}>{}{detail}</td>", escape(text))
}

/// Returns the cells of a row, and highlights those at the positions that `is_problem` selects.
fn row(texts: &[String], is_problem: impl Fn(usize) -> bool) -> String {
    texts.iter().enumerate().map(|(at, text)| cell(text, "", is_problem(at))).collect()
}

fn section(title: &str, columns: &[&str], rows: impl Iterator<Item = String>) -> String {
    let (title, rows) = (element("h2", title), rows.map(|row| format!("<tr>{row}</tr>\n")));
    let rows: String = rows.collect();
    if rows.is_empty() {
        return format!("{title}\n<p>None.</p>\n");
    }
    let header: String = columns.iter().map(|name| element("th", name)).collect();
    format!(
        "{title}\n<table>\n<thead><tr>{header}</tr></thead>\n<tbody>\n{rows}</tbody>\n</table>\n"
    )
}

fn cluster_row(cluster: &ClusterReport, zone: &TimeZone) -> String {
    use ClusterProblem as P;
    let has = |wanted: &[P]| wanted.iter().any(|problem| cluster.problems.contains(problem));
    let labels: Vec<String> = cluster.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    let rpo = &cluster.rpo;
    let ended = rpo.longest_gap.as_ref().and_then(|gap| gap.ended.as_deref());
    let ended = ended.map(|time| format!("ended {}", local(time, zone))).unwrap_or_default();
    let verdict = &cluster.verdict;
    let reasons: Vec<&str> = verdict.reasons.iter().map(|reason| &*reason.message).collect();
    [
        cell(&cells::name(cluster), &labels.join(", "), !cluster.problems.is_empty()),
        cell(if verdict.protected { "yes" } else { "no" }, &reasons.join("; "), !verdict.protected),
        cell(&cells::rpo(rpo), "", false),
        cell(&cells::rpo_result(rpo, zone), "", rpo.result < RpoResult::NoRpo),
        cell(&cells::longest_gap(rpo), &ended, has(&[P::NoBackup, P::IncompleteSource])),
        cell(
            &cells::last_drill(cluster),
            "",
            has(&[P::DrillFailed, P::BadSignature, P::DrillOverdue]),
        ),
        cell(&cells::retention(cluster), "", false),
        cell(
            &cluster.findings.len().to_string(),
            "",
            has(&[P::CriticalFinding, P::WarningFinding]),
        ),
    ]
    .concat()
}

/// Returns the complete HTML document.
pub fn render(report: &FleetReport, zone: &TimeZone) -> String {
    let title = format!("Backup report: {}", report.fleet);
    let facts = cells::heading(report, zone);
    let facts = facts.map(|(label, text)| element("dt", label) + &element("dd", &text)).join("\n");
    let missing = report.missing.as_ref().map(|missing| {
        let rows = missing
            .iter()
            .map(|it| cell(&it.cluster, "", true) + &cell(cells::missing_reason(it), "", false));
        section("Expected clusters without a backup", &["Cluster", "Problem"], rows)
    });
    let clusters = report.clusters.iter().map(|cluster| cluster_row(cluster, zone));
    let drills = cells::drills(report).map(|drill| {
        let is_problem = |at| (at == 1 && !drill.passed) || (at == 7 && drill.signature.is_bad());
        row(&cells::drill_row(drill, zone), is_problem)
    });
    let findings = cells::findings(report)
        .map(|it| row(&cells::finding_row(it, zone), |at| at == 1 && it.severity != "info"));
    let sections = [
        missing.unwrap_or_default(),
        section("Clusters", &CLUSTER_COLUMNS, clusters),
        section("Last drills", &DRILL_COLUMNS, drills),
        section("Open findings", &FINDING_COLUMNS, findings),
    ]
    .concat();
    let notes = [cells::RPO_NOTE].into_iter().chain(NOTES);
    let notes: String = notes.map(|note| element("li", note) + "\n").collect();
    format!(
        r#"<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title>
<style>
{STYLE}</style>
</head>
<body>
<h1>{title}</h1>
<dl>
{facts}
</dl>
<p class="summary">{summary}</p>
{sections}<h2>Notes</h2>
<ul>
{notes}</ul>
</body>
</html>
"#,
        title = escape(&title),
        summary = escape(&report.summary),
    )
}
