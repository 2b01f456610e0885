//! Collects the warnings and notes of a restore, and the decisions for which its page has buttons.

use backup::restore::SafetyCopy;
use client::Error;
use client::restore::{FailureReason, RestoreSummary};

use crate::activity::ActivitySnapshot;

/// The messages of a preview or a restore.
#[derive(Default)]
pub(crate) struct RestoreNotices {
    /// Each with its tone, warnings first.
    pub(crate) messages: Vec<(&'static str, String)>,
    /// The notes of a result that need no action, which are shown on request.
    pub(crate) others: Vec<String>,
    /// Whether Secrets are left out of YAML files.
    pub(crate) omits_secrets: bool,
}

impl RestoreNotices {
    pub(crate) fn new(
        summary: &RestoreSummary,
        activity: &ActivitySnapshot,
        cluster: &str,
    ) -> Self {
        let messages = distinct_messages(summary, activity).into_iter();
        let pin = summary.trust.as_ref().filter(|trust| trust.needs_pin()).map(|_| {
            let command = format!("strongroom cluster pin {cluster}");
            (
                "neutral",
                format!("to pin the cluster's signing key on this machine, run `{command}`"),
            )
        });
        Self {
            messages: messages.map(|(tone, text)| (tone, text.to_owned())).chain(pin).collect(),
            others: Vec::new(),
            omits_secrets: summary.error.as_ref().is_some_and(selects_only_secrets)
                || summary.targets.iter().any(|target| target.omitted_secrets > 0),
        }
    }

    /// Adds the notes of a result, and moves to `others` the messages that need no action or that
    /// the preview showed.
    pub(crate) fn add_result(&mut self, result: &RestoreSummary, preview: &Self) {
        let is_known = |it: &mut (&str, String)| {
            it.0 != "warn" || preview.messages.iter().any(|shown| shown.1 == it.1)
        };
        self.others.extend(self.messages.extract_if(.., is_known).map(|(_, text)| text));
        for report in result.targets.iter().flat_map(|target| &target.report) {
            self.messages.extend(report.notes.iter().map(|note| ("neutral", note.clone())));
            self.others.extend(
                report.is_readiness_unchecked.then(|| "Readiness was not checked.".to_owned()),
            );
            self.others.extend_from_slice(&report.remarks);
            self.others.extend(report.kept.iter().map(|copy| match copy {
                SafetyCopy::Backup(id) => format!("The overwritten data is saved in backup {id}."),
                SafetyCopy::File(path) => {
                    format!("The overwritten data is saved, encrypted, in `{}`.", path.display())
                }
            }));
        }
    }
}

/// Returns whether a restore to YAML files failed because it leaves out Secrets.
pub(crate) fn selects_only_secrets(error: &Error) -> bool {
    error.reasons() == [FailureReason::SecretsOmitted]
}

/// Returns the warnings and notes of a stage, without those that another one repeats or continues.
fn distinct_messages<'a>(
    summary: &'a RestoreSummary,
    activity: &'a ActivitySnapshot,
) -> Vec<(&'static str, &'a str)> {
    // The page names the backup and its time.
    let older = summary.trust.as_ref().and_then(|trust| trust.older_backup_note());
    let notes = activity.notes.iter().filter(|note| Some(*note) != older.as_ref());
    let notes = notes.map(|note| ("neutral", note.as_str()));
    let warnings = summary.warnings.iter().chain(&activity.warnings);
    let covers = |long: &str, short: &str| {
        long.strip_prefix(short).is_some_and(|rest| rest.is_empty() || rest.starts_with(", "))
    };
    let mut kept: Vec<(&'static str, &'a str)> = Vec::new();
    for (tone, message) in notes.chain(warnings.map(|warning| ("warn", warning.as_str()))) {
        if !kept.iter().any(|(_, other)| covers(other, message)) {
            kept.retain(|(_, other)| !covers(message, other));
            kept.push((tone, message));
        }
    }
    kept.sort_by_key(|(tone, _)| *tone != "warn");
    kept
}

#[cfg(test)]
mod tests {
    use client::Observer;

    use super::*;
    use crate::activity::Activity;

    #[test]
    fn origin_warning_is_shown_once() {
        let (activity, both) = (Activity::default(), "origin: unverified, freshness: unverified");
        activity.note(both);
        let warnings = vec!["origin: unverified".to_owned(), "a source failed".to_owned()];
        let summary = RestoreSummary { warnings, ..RestoreSummary::default() };
        let expected = [("warn", "a source failed"), ("neutral", both)];
        assert_eq!(distinct_messages(&summary, &activity.snapshot()), expected);
    }
}
