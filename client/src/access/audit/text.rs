//! Describes audit events for display.

use jiff::SignedDuration;
use jiff::tz::TimeZone;
use proto_types::{BackupId, LogTime};

use super::entry::{EntryView, non_empty};
use crate::datetime;

/// The actions of a user's restore and of its undo. Their texts start with the result.
const RESTORE: &str = "restore";
const UNDO: &str = "undo";

impl EntryView {
    /// Returns the actor's role or kind, and name.
    pub fn actor_label(&self) -> String {
        let actor = &self.actor;
        match (&actor.role, &actor.cluster) {
            (Some(role), _) => format!("{role} {}", actor.name),
            (None, Some(cluster)) => format!("{} {cluster}", actor.kind),
            (None, None) => format!("{} {}", actor.kind, actor.name),
        }
    }

    /// Describes the subject. `wide` includes epochs and hashes.
    pub fn subject_label(&self, zone: &TimeZone, wide: bool) -> String {
        let subject = &self.subject;
        let cluster = subject.cluster.as_ref().or(subject.cluster_id.as_ref());
        let mut parts = Vec::new();
        match (cluster, subject.sequence) {
            (Some(cluster), Some(sequence)) => {
                parts.push(BackupId::new(cluster, sequence).to_string())
            }
            (Some(cluster), None) => parts.push(cluster.clone()),
            (None, Some(sequence)) => parts.push(format!("@{sequence}")),
            (None, None) => {}
        }
        parts.extend(subject.node_id.map(|node| format!("node {node}")));
        parts.extend(non_empty(&display_text(&self.act, &subject.text, zone, wide)));
        if parts.is_empty() { "-".to_owned() } else { parts.join(" ") }
    }

    /// Returns the outcome, with the error code if the request was refused.
    pub fn result(&self) -> String {
        match (&self.code, self.count) {
            (None, _) if matches!(&*self.act, RESTORE | UNDO) => {
                split_restore(&self.subject.text).0.to_owned()
            }
            (None, _) => self.outcome.clone(),
            (Some(code), 1) => format!("refused {code}"),
            (Some(code), count) => format!("refused {code} {count} times"),
        }
    }
}

/// Rewords an event's stored description for tables. The stored text is part of the hash chain, so
/// JSON and exports keep it. Epochs and hashes are shown only if `wide` is set.
fn display_text(action: &str, text: &str, zone: &TimeZone, wide: bool) -> String {
    let millis = |prefix: &str, suffix: &str| -> Option<u64> {
        text.strip_prefix(prefix)?.strip_suffix(suffix)?.parse().ok()
    };
    let duration = |millis: u64| {
        format!("{:#}", SignedDuration::from_millis(i64::try_from(millis).unwrap_or(i64::MAX)))
    };
    let replace_prefix =
        |old: &str, new: &str| text.strip_prefix(old).map(|rest| format!("{new}{rest}"));
    let reworded = match action {
        RESTORE | UNDO => Some(restore_details(text)),
        "open-agent-session" | "begin-restore" if !wide => Some(String::new()),
        "finish-restore" if !wide => text.split(',').next().map(str::to_owned),
        "finish-restore" => Some(text.replace("audit log before", "previous audit log")),
        "hold-point" => millis("until ", " ms")
            .map(|until| format!("until {}", datetime::local(LogTime::from_millis(until), zone))),
        "remove-points" => Some(text.replacen(" point", " backup", 1)),
        "end-voter-change" if text == "made" => Some("completed".to_owned()),
        "end-voter-change" if text == "given up" => Some("canceled".to_owned()),
        "raise-level" => replace_prefix("level ", "feature level "),
        "rotate-authority" | "end-authority" => replace_prefix("authority ", "CA "),
        "revoke" => replace_prefix("operator ", "user "),
        "replace-wraps" => replace_prefix("of key bundle ", "key bundle "),
        "begin-key-lineage" => Some(text.replace(" under ", ", signing key ")),
        "order-key-rotation" | "record-key-rotation" => Some(
            text.replace("kek", "cluster key")
                .replace("dek", "data key")
                .replace("order", "rotation"),
        ),
        "request-act" => millis("wait ", " ms and no longer")
            .map(|delay| format!("shorten the delay to {}", duration(delay))),
        "set-act-delay" => millis("wait ", " ms").map(|delay| format!("delay {}", duration(delay))),
        "approve-act" | "cancel-act" | "perform-act" | "acknowledge-erasure" => {
            replace_prefix("act ", "change ")
        }
        "apply-policy" | "label-cluster" => {
            Some(text.replacen("withdraws act ", "replaces change ", 1).replacen(
                "waits as act ",
                "pending as change ",
                1,
            ))
        }
        _ => None,
    };
    reworded.unwrap_or_else(|| text.to_owned())
}

/// Splits the text of a restore into its result and the rest.
fn split_restore(text: &str) -> (&str, &str) {
    text.split_once(": ").unwrap_or((text, ""))
}

/// Describes the targets and nonzero counts of a restore. Planned counts are worded as such.
fn restore_details(text: &str) -> String {
    let (result, details) = split_restore(text);
    let (targets, counts) = details.split_once("; ").unwrap_or((details, ""));
    let counts: Vec<&str> = counts.split(", ").filter(|count| !count.starts_with("0 ")).collect();
    // The log has one count for both: an undo and `--prune` delete items.
    let mut counts = counts.join(", ").replace("overwritten", "overwritten or deleted");
    if result == "started" || result.starts_with("dry run") {
        for (done, planned) in [
            ("created", "to create"),
            ("overwritten or deleted", "to overwrite or delete"),
            ("skipped", "to skip"),
            ("failed", "not restorable"),
        ] {
            counts = counts.replace(done, planned);
        }
    }
    if counts.is_empty() { targets.to_owned() } else { format!("{targets}: {counts}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_descriptions_are_reworded_for_tables() {
        for (action, stored, expected) in [
            ("hold-point", "until 1700000000123 ms", "until 2023-11-14 22:13:20"),
            ("hold-point", "until then", "until then"),
            ("remove-points", "2 points: 1-2", "2 backups: 1-2"),
            ("approve-act", "act 7", "change 7"),
            ("set-act-delay", "wait 86400000 ms", "delay 24h"),
            ("apply-policy", "waits as act 7; all", "pending as change 7; all"),
            ("register-cluster", "made", "made"),
            ("restore", "started: to vault; 10 created, 0 failed", "to vault: 10 to create"),
            ("restore", "started: to vault; 2 overwritten", "to vault: 2 to overwrite or delete"),
            ("restore", "succeeded: to vault; 2 overwritten", "to vault: 2 overwritten or deleted"),
            ("restore", "failed (WRONG_KEY): to vault", "to vault"),
            ("open-agent-session", "epoch 3", ""),
        ] {
            assert_eq!(display_text(action, stored, &TimeZone::UTC, false), expected);
        }
        assert_eq!(display_text("open-agent-session", "epoch 3", &TimeZone::UTC, true), "epoch 3");
    }
}
