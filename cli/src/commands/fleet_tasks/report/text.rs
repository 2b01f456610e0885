//! Renders the report as tables for a terminal.

use backup::text::escape::plain;
use client::fleet::report::{FleetReport, cells};
use client::fleet::verdict::verdict_cell;
use jiff::tz::TimeZone;

use crate::output::{TextTable, labeled_rows};

pub(super) fn render(report: &FleetReport, zone: &TimeZone) -> String {
    let mut missing = TextTable::new(&["EXPECTED CLUSTER", "PROBLEM"]);
    for cluster in report.missing.iter().flatten() {
        missing.push([&cluster.cluster, cells::missing_reason(cluster)]);
    }
    let mut clusters = TextTable::new(&[
        "CLUSTER",
        "PROTECTED",
        "RPO",
        "RPO RESULT",
        "LONGEST GAP",
        "LAST DRILL",
        "RETENTION",
    ]);
    for cluster in &report.clusters {
        clusters.push([
            cells::name(cluster),
            verdict_cell(&cluster.verdict),
            cells::rpo(&cluster.rpo),
            cells::rpo_result(&cluster.rpo, zone),
            cells::longest_gap(&cluster.rpo),
            cells::last_drill(cluster),
            cells::retention(cluster),
        ]);
    }
    let mut drills = TextTable::new(&[
        "LAST DRILL",
        "RESULT",
        "DEPTH",
        "ITEMS",
        "DURATION",
        "FINISHED",
        "BY",
        "SIGNATURE",
    ]);
    cells::drills(report).for_each(|drill| drills.push(cells::drill_row(drill, zone)));
    let mut findings = TextTable::new(&["SCOPE", "SEVERITY", "FINDING", "SINCE", "MESSAGE"]);
    cells::findings(report).for_each(|finding| findings.push(cells::finding_row(finding, zone)));

    let heading = cells::heading(report, zone).map(|(label, text)| (label, plain(&text)));
    let heading = labeled_rows(&heading.each_ref().map(|(label, text)| (*label, text.as_str())));
    let tables = [missing, clusters, drills, findings];
    let tables: String =
        tables.iter().filter(|it| !it.is_empty()).map(|it| it.render() + "\n").collect();
    format!("{heading}\n{tables}{}\n{}\n", cells::RPO_NOTE, report.summary)
}
