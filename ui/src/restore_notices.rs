//! Adapts the warnings and notes of a restore, which were written for the CLI, to a page that has
//! buttons for the flags and commands that they suggest.

use backup::restore::SafetyCopy;
use client::Error;
use client::restore::RestoreSummary;

use crate::activity::ActivitySnapshot;

/// The end of the message about Secrets that were not written to YAML files.
const SECRETS_OMITTED: &str = "only with --include-secrets";

/// The messages of a preview or a restore.
#[derive(Default)]
pub(crate) struct RestoreNotices {
    /// Each with its tone, warnings first.
    pub(crate) messages: Vec<(&'static str, String)>,
    /// The notes of a result that need no action, which are shown on request.
    pub(crate) others: Vec<String>,
    /// The backups that the messages and the error recommend instead.
    pub(crate) recommended: Vec<RecommendedBackup>,
    /// Whether Secrets are left out of YAML files.
    pub(crate) omits_secrets: bool,
}

/// A backup from before a loss or a deletion.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RecommendedBackup {
    pub(crate) id: String,
    pub(crate) committed: String,
}

impl RestoreNotices {
    pub(crate) fn new(
        summary: &RestoreSummary,
        activity: &ActivitySnapshot,
        cluster: &str,
    ) -> Self {
        let error = summary.error.as_ref();
        let advice = error.and_then(Error::cli_remedy).and_then(|it| split_recommendation(it).1);
        let mut notices = Self {
            messages: Vec::new(),
            others: Vec::new(),
            recommended: advice.into_iter().collect(),
            omits_secrets: error.is_some_and(selects_only_secrets),
        };
        for (tone, message) in distinct_messages(summary, activity) {
            let (text, advice) = split_recommendation(message);
            if let Some(backup) = advice.filter(|it| !notices.recommended.contains(it)) {
                notices.recommended.push(backup);
            }
            if text.contains(SECRETS_OMITTED) {
                notices.omits_secrets = true;
            } else if !text.is_empty() {
                notices.messages.push((tone, with_pin_command(text, cluster)));
            }
        }
        notices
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
            let remarks = report.remarks.iter();
            self.others.extend(remarks.map(|it| it.replace(" To check it, pass --wait.", "")));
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
    error.cli_message().contains(SECRETS_OMITTED)
}

/// Separates a message from the command at its end that repeats the restore with another backup.
/// A command that also needs other flags stays in the message.
pub(crate) fn split_recommendation(message: &str) -> (&str, Option<RecommendedBackup>) {
    let parse = || {
        let (text, _) = message.split_once(", run: strongroom restore ")?;
        let (text, backup) = text.rsplit_once("to restore from ")?;
        let (id, committed) = backup.split_once(", committed ")?;
        let backup = RecommendedBackup { id: id.to_owned(), committed: committed.to_owned() };
        (!committed.contains(',')).then(|| (text.trim_end_matches([';', ' ']), Some(backup)))
    };
    parse().unwrap_or((message, None))
}

/// Replaces the fingerprint of a signing key that is not pinned with the way to pin it.
fn with_pin_command(message: &str, cluster: &str) -> String {
    let parts = message
        .split_once("(signing key ")
        .and_then(|(start, rest)| Some((start, rest.split_once(" is not pinned)")?.1)));
    match parts {
        Some((start, end)) => format!(
            "{start}(the signing key is not pinned on this machine; to pin it, run \
             `strongroom cluster pin {cluster}`){end}"
        ),
        None => message.to_owned(),
    }
}

/// Returns the warnings and notes of a stage, without those that another one repeats or continues.
fn distinct_messages<'a>(
    summary: &'a RestoreSummary,
    activity: &'a ActivitySnapshot,
) -> Vec<(&'static str, &'a str)> {
    // The page names the backup and its time.
    let notes = activity.notes.iter().filter(|note| !note.starts_with("using an older backup"));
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

    #[test]
    fn only_commands_without_extra_flags_become_buttons() {
        let start = "data was lost; to restore from a@5, committed 10:49";
        let plain = format!("{start}, run: strongroom restore a@5 --include-secrets");
        let excluding = format!("{start}, without 1 object, run: strongroom restore a@5");
        let warnings = vec![plain, excluding.clone()];
        let summary = RestoreSummary { warnings, ..RestoreSummary::default() };
        let notices = RestoreNotices::new(&summary, &ActivitySnapshot::default(), "a");
        assert_eq!(notices.messages, [("warn", "data was lost".to_owned()), ("warn", excluding)]);
        let backup = RecommendedBackup { id: "a@5".to_owned(), committed: "10:49".to_owned() };
        assert_eq!((notices.recommended, notices.omits_secrets), (vec![backup], false));
    }
}
