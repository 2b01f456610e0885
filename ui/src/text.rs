//! Escapes and formats values for the templates.

use std::borrow::Borrow;
use std::fmt;

use askama::filters::{Escaper, Html};
use backup::history::ItemChangeKind;
use backup::restore::RestoreError;
use backup::text::escape::plain_lines;
use client::fleet::status::cluster_health::ClusterHealth;
use client::fleet::verdict::Verdict;
use client::{Error, datetime};
use proto_types::{ByteCount, Code, LogTime};

use crate::prose::{ProseSpan, spans};

/// Escapes every value in a template. In addition to markup, it escapes control characters and
/// changes of text direction, with which one name could imitate another.
#[derive(Clone, Copy)]
pub(crate) struct TextEscaper;

impl Escaper for TextEscaper {
    fn write_escaped_str<W: fmt::Write>(&self, mut output: W, text: &str) -> fmt::Result {
        for (index, part) in text.split('\t').enumerate() {
            output.write_str(if index > 0 { "\t" } else { "" })?;
            Html.write_escaped_str(&mut output, &plain_lines(part))?;
        }
        Ok(())
    }
}

/// Capitalizes a message, unless it starts with a name such as `harbour@12`.
pub(crate) fn capitalized(message: &str) -> String {
    let word = message.split(' ').next().unwrap_or_default().trim_end_matches([':', ',']);
    match !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase()) {
        true => message[..1].to_ascii_uppercase() + &message[1..],
        false => message.to_owned(),
    }
}

pub(crate) fn size(bytes: impl Borrow<u64>) -> ByteCount {
    ByteCount::new(*bytes.borrow())
}

pub(crate) fn count(number: impl fmt::Display, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

pub(crate) fn duration(millis: impl Borrow<u64>) -> String {
    datetime::duration(*millis.borrow())
}

/// Formats the time since an event, such as `3h ago`.
pub(crate) fn ago(millis: impl Borrow<u64>) -> String {
    format!("{} ago", datetime::age(LogTime::ZERO, LogTime::from_millis(*millis.borrow())))
}

/// Returns the style of a status word. Each style has its own color and icon.
pub(crate) fn tone(status: &str) -> &'static str {
    match status.split([' ', ':']).next().unwrap_or_default() {
        "complete" | "succeeded" | "passed" | "met" | "applied" | "accepted" | "create"
        | "created" | "added" | "present" => "good",
        "critical" | "failed" | "failed," | "damaged" | "unreadable" | "missed" | "expired"
        | "refused" | "conflict" | "deleted" | "bad" => "bad",
        "warning" | "incomplete" | "empty" | "unchecked" | "offline" | "unsupported"
        | "overwrite" => "warn",
        _ if status.ends_with("overdue") || matches!(status, "not ready" | "partly undone") => {
            "warn"
        }
        "running" | "pending" | "started" => "busy",
        _ => "neutral",
    }
}

/// Returns the style and the label of a cluster's verdict. `health` adds the warnings.
pub(crate) fn health(verdict: &Verdict, health: ClusterHealth) -> (&'static str, String) {
    let (tone, label) = match health {
        ClusterHealth::Revoked => ("neutral", "Revoked"),
        _ if !verdict.protected => {
            let reason = verdict.reasons.first().map(|it| format!(": {}", it.label()));
            return ("bad", format!("Not protected{}", reason.unwrap_or_default()));
        }
        ClusterHealth::AgentOffline => ("warn", "Protected, agent offline"),
        ClusterHealth::WarningFinding => ("warn", "Protected, with a warning"),
        _ => ("good", "Protected"),
    };
    (tone, label.to_owned())
}

pub(crate) const fn change(kind: &ItemChangeKind) -> &'static str {
    match kind {
        ItemChangeKind::Added => "added",
        ItemChangeKind::Changed => "changed",
        ItemChangeKind::Attributes => "attributes",
        ItemChangeKind::Sealed => "re-encrypted",
        ItemChangeKind::Deleted => "deleted",
    }
}

/// Returns the style of a line in a diff.
pub(crate) fn diff_class(line: &str) -> &'static str {
    match line.chars().next() {
        Some('+') => "add",
        Some('-') => "remove",
        Some('~' | '?') => "modify",
        Some('@') => "hunk",
        _ => "same",
    }
}

/// Returns the next step for an error, unless that is the CLI's generic advice to read `--help`.
pub(crate) fn remedy(error: &Error) -> Option<String> {
    let is_generic = |remedy: &&str| {
        error.code() == Code::InvalidArgument && *remedy == RestoreError::GENERIC_REMEDY
    };
    error.cli_remedy().filter(|it| !is_generic(it)).map(sentences).filter(|it| !it.is_empty())
}

/// Joins the lines of advice into a paragraph.
pub(crate) fn sentences(advice: &str) -> String {
    Vec::from_iter(advice.lines().filter(|line| !line.is_empty()).map(capitalized)).join(". ")
}

/// Like [`remedy`], with links to pages and runbooks.
pub(crate) fn linked_remedy(error: &Error) -> Option<Vec<ProseSpan>> {
    remedy(error).map(|remedy| spans(&remedy, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_and_direction_changes_are_escaped() {
        let mut html = String::new();
        TextEscaper.write_escaped_str(&mut html, "<a b=\"'\">\u{202e}\0\t\n").unwrap();
        assert_eq!(html, "&#60;a b=&#34;&#39;&#34;&#62;\\u{202e}\\u{0}\t\n");
    }
}
