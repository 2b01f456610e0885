//! Reports problems with reading a source, such as unreadable files, as findings. Coordinators must
//! not learn item paths (invariant K1), so findings carry only counts, and the paths stay in a file
//! in the agent's directory.

use std::collections::{BTreeMap, BTreeSet};

use backup::source::findings::{clear, raise};
use backup::source::{IssueScope, SourceError, SourceIssue, source_finding_kinds};
use backup::text::stored_text;
use bundle::Completeness;
use proto::v1;
use proto_types::{FindingEnd, Sequence, Severity};

use crate::finding_kinds::{AGENT_DISK_FULL, HEAD_ROLLED_BACK};

/// Maximum number of findings that the coordinators accept in one report.
const REPORT_MAX: usize = 64;
/// Failure reason for a source that could not be read. Reasons are stored in manifests and compared
/// between backups, so their wording must not change.
const OUT_OF_REACH: &str = "out of reach";

/// Number of occurrences of each issue, per source.
pub(crate) type SourceIssueCounts = BTreeMap<(String, SourceIssue), u64>;

/// A detected rollback: the coordinators reported a newest backup that is older than, or different
/// from, the one they acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DetectedRollback {
    pub(crate) acknowledged: Sequence,
    pub(crate) offered: Sequence,
}

/// Adds a source's issues to the counts.
pub(crate) fn count(
    source_issues: &mut SourceIssueCounts,
    source: &str,
    found: &[(SourceIssue, Vec<u8>)],
) {
    for (trouble, _) in found {
        tracing::debug!(
            source,
            trouble = trouble.details().finding.name,
            "item was not backed up correctly"
        );
        *source_issues.entry((source.to_owned(), *trouble)).or_default() += 1;
    }
}

/// Returns the issues of sources that failed entirely.
pub(crate) fn of_errors(errors: &[SourceError]) -> SourceIssueCounts {
    let of = |error: &'_ SourceError| {
        let source = error.source_name().to_owned();
        error.issues().map(|issue| ((source.clone(), issue), 1)).collect::<Vec<_>>()
    };
    errors.iter().flat_map(of).collect()
}

/// Formats issues with their paths, one per line, for the list in the agent's directory.
pub(crate) fn lines(source: &str, found: &[(SourceIssue, Vec<u8>)]) -> String {
    let line = |(issue, path): &(SourceIssue, Vec<u8>)| {
        format!("{source}\t{}\t{}\n", issue.details().finding.name, path.escape_ascii())
    };
    found.iter().map(line).collect()
}

/// Returns the reason why a source is incomplete, or `None` if it is complete.
pub(crate) fn incomplete_reason(source_issues: &SourceIssueCounts, source: &str) -> Option<String> {
    let of = |issue| source_issues.get(&(source.to_owned(), issue)).copied();
    if of(SourceIssue::UNREACHABLE).is_some() {
        return Some(format!("{OUT_OF_REACH}: as the last point has it"));
    }
    let reason = |issue: SourceIssue| {
        let what = issue.details().incomplete_reason?;
        of(issue).map(|count| match issue.extent() {
            IssueScope::Items => format!("{count} {what}"),
            IssueScope::Source | IssueScope::Failure => what.to_owned(),
        })
    };
    let reasons: Vec<String> = sources::all_issues().filter_map(reason).collect();
    (!reasons.is_empty()).then(|| reasons.join(", "))
}

/// Returns whether the data read from a source is known to be unusable.
pub(crate) fn has_failed(source_issues: &SourceIssueCounts, source: &str) -> bool {
    source_issues.keys().any(|(of, issue)| of == source && issue.extent() == IssueScope::Failure)
}

/// Returns whether another finding replaces this issue's: a source that is known to be unusable has answered.
fn is_explained(source_issues: &SourceIssueCounts, source: &str, issue: SourceIssue) -> bool {
    issue == SourceIssue::UNREACHABLE && has_failed(source_issues, source)
}

/// Returns whether a backup read the source, rather than carrying it over from the previous backup.
pub(crate) fn was_read(state: &Completeness) -> bool {
    !matches!(state, Completeness::Failed(reason) if reason.starts_with(OUT_OF_REACH))
}

/// Summarizes, per source, why a backup is incomplete. Returns an empty string if it is complete.
pub(crate) fn incomplete(source_issues: &SourceIssueCounts) -> String {
    let sources: BTreeSet<&str> = source_issues.keys().map(|(source, _)| source.as_str()).collect();
    let reason = |source: &str| {
        Some(format!(
            "{source}: {}",
            stored_text::reason(&incomplete_reason(source_issues, source)?)
        ))
    };
    sources.into_iter().filter_map(reason).collect::<Vec<_>>().join("; ")
}

/// Keeps only the issues that appear while an item is read. The next backup does not reread the
/// item, so it would miss them.
pub(crate) fn seen_once(mut source_issues: SourceIssueCounts) -> SourceIssueCounts {
    source_issues.retain(|(_, issue), _| issue.details().finding.end == FindingEnd::ByPerson);
    source_issues
}

/// Splits the findings to raise and clear into batches that the coordinators accept. Returns at
/// least one batch, which may be empty.
pub(crate) fn report_batches(
    raise: Vec<v1::Finding>,
    clear: Vec<v1::Finding>,
) -> Vec<(Vec<v1::Finding>, Vec<v1::Finding>)> {
    let (mut raise, mut clear) = (raise.into_iter(), clear.into_iter());
    let mut parts = Vec::new();
    while parts.is_empty() || raise.len() + clear.len() > 0 {
        let raised: Vec<_> = raise.by_ref().take(REPORT_MAX).collect();
        let cleared = clear.by_ref().take(REPORT_MAX - raised.len()).collect();
        parts.push((raised, cleared));
    }
    parts
}

/// Returns the findings to raise, and all other kinds for these sources as findings to clear.
pub(crate) fn report(
    source_issues: &SourceIssueCounts,
    rolled_back: Option<DetectedRollback>,
    sources: &[String],
) -> (Vec<v1::Finding>, Vec<v1::Finding>) {
    // The agent never clears this finding. A user decides whether the rollback is explained.
    let mut raised: Vec<v1::Finding> = rolled_back.map(head_rolled_back).into_iter().collect();
    let mut cleared = Vec::new();
    for source in sources {
        for issue in sources::all_issues() {
            let count = source_issues.get(&(source.clone(), issue));
            match count.filter(|_| !is_explained(source_issues, source, issue)) {
                Some(count) => {
                    raised.push(raise(issue.details().finding, source, message(issue, *count)))
                }
                // Unchanged items are not reread, so this issue appears only once. A user must
                // clear it.
                None if issue.details().finding.end == FindingEnd::ByPerson => {}
                None => cleared.push(clear(issue.details().finding.name, source)),
            }
        }
    }
    (raised, cleared)
}

/// Returns the critical findings that stay open for as long as their issue lasts.
pub(crate) fn critical_conditions(source_issues: &SourceIssueCounts) -> Vec<v1::Finding> {
    let findings = source_issues.iter().filter_map(|((source, issue), count)| {
        let kind = issue.details().finding;
        let is_lasting = kind.severity == Severity::Critical && kind.end == FindingEnd::ByItself;
        (is_lasting && !is_explained(source_issues, source, *issue))
            .then(|| raise(kind, source, message(*issue, *count)))
    });
    findings.collect()
}

/// Returns the open findings that would never be reevaluated: those of sources removed from the
/// config, and a full disk, whose report an earlier agent could not record.
pub(crate) fn orphaned_findings(
    open: Vec<v1::Finding>,
    sources: &[String],
) -> impl Iterator<Item = v1::Finding> {
    open.into_iter().filter(|finding| {
        // Values under a hard-coded key are effectively plaintext at the source, whether or not it
        // is backed up.
        let stays = [source_finding_kinds::FIXED_KEY.name, source_finding_kinds::DROPPED.name]
            .contains(&&*finding.kind);
        // Removing a source must not release its last good backup.
        let stays = stays
            || !finding.held_points.is_empty()
            || [
                source_finding_kinds::MASS_DELETION.name,
                source_finding_kinds::MASS_OVERWRITE.name,
            ]
            .contains(&&*finding.kind);
        finding.kind == AGENT_DISK_FULL.name
            || finding.kind.starts_with("source-") && !stays && !sources.contains(&finding.subject)
    })
}

fn head_rolled_back(DetectedRollback { acknowledged, offered }: DetectedRollback) -> v1::Finding {
    let message = format!(
        "the coordinators reported backup {offered} as this cluster's latest after acknowledging \
         backup {acknowledged}: backups were lost or are being withheld"
    );
    raise(&HEAD_ROLLED_BACK, "", message)
}

fn message(issue: SourceIssue, count: u64) -> String {
    let [one, several] = issue.details().messages;
    match count {
        _ if issue.extent() != IssueScope::Items => one.to_owned(),
        1 => format!("1 {one}"),
        count => format!("{count} {several}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_are_batched_within_report_limit() {
        let findings = |count| vec![v1::Finding::default(); count];
        for (raise, clear, expected) in [
            (0, 0, vec![(0, 0)]),
            (1, 63, vec![(1, 63)]),
            (1, 64, vec![(1, 63), (0, 1)]),
            (130, 10, vec![(64, 0), (64, 0), (2, 10)]),
        ] {
            let parts = report_batches(findings(raise), findings(clear));
            let lengths: Vec<_> = parts.iter().map(|(r, c)| (r.len(), c.len())).collect();
            assert_eq!(lengths, expected, "{raise} {clear}");
        }
    }

    #[test]
    fn findings_of_removed_sources_are_cleared() {
        let open = [
            ("source-special-file", "old"),
            ("source-emptied", "old"),
            ("agent-disk-full", ""),
            ("source-special-file", "conf"),
            ("source-fixed-key", "old"),
            ("source-dropped", "old"),
            ("head-rolled-back", ""),
        ];
        let open = open.map(|(kind, subject)| v1::Finding {
            kind: kind.to_owned(),
            subject: subject.to_owned(),
            ..v1::Finding::default()
        });
        let sources = ["conf".to_owned()];
        let over = orphaned_findings(open.to_vec(), &sources);
        assert_eq!(over.collect::<Vec<_>>(), open[..3]);
    }

    #[test]
    fn invariant_k1_findings_carry_counts_and_no_paths() {
        let mut source_issues = SourceIssueCounts::new();
        let found = [
            (SourceIssue::UNREADABLE, b"secret/name".to_vec()),
            (SourceIssue::UNREADABLE, b"secret/other".to_vec()),
            (SourceIssue::CHANGED_WHILE_READ, b"secret/fifo".to_vec()),
            (SourceIssue::PATTERN_UNMATCHED, b"include: secret/name".to_vec()),
        ];
        count(&mut source_issues, "conf", &found);
        let sources = ["conf".to_owned(), "keys".to_owned()];
        let (raise, clear) = report(&source_issues, None, &sources);
        let kinds: Vec<(&str, &str)> =
            raise.iter().map(|f| (f.kind.as_str(), f.subject.as_str())).collect();
        assert_eq!(
            kinds,
            [
                ("source-unreadable", "conf"),
                ("source-changed-while-read", "conf"),
                ("source-pattern-unmatched", "conf")
            ]
        );
        assert!(raise[0].message.starts_with("2 items"));
        assert!(raise[2].message.starts_with("1 pattern"), "{}", raise[2].message);
        assert!(raise.iter().all(|f| !f.message.contains("secret") && !f.remedy.is_empty()));
        // Every kind for both sources, except those raised and the three that only a user clears.
        assert_eq!(clear.len(), 2 * (sources::all_issues().count() - 3) - raise.len());
        assert_eq!(
            incomplete_reason(&source_issues, "conf").as_deref(),
            Some("2 unreadable, 1 changed while read")
        );
        assert_eq!(incomplete_reason(&source_issues, "keys"), None);
        let summary = incomplete(&source_issues);
        assert!(summary.starts_with("conf: 2 items") && summary.contains(", 1 file "), "{summary}");
        let harmless =
            SourceIssueCounts::from([(("conf".to_owned(), SourceIssue::PATTERN_UNUSED), 1)]);
        assert_eq!(incomplete(&harmless), "");
        let silent = SourceIssueCounts::from([(("conf".to_owned(), SourceIssue::UNREACHABLE), 1)]);
        assert_eq!(
            incomplete_reason(&silent, "conf").unwrap(),
            "out of reach: as the last point has it"
        );
        assert!(incomplete(&silent).starts_with("conf: could not be read"));
    }
}
