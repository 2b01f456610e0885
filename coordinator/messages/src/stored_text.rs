//! Rewords text from the replicated state for display.
//!
//! `apply` writes some findings itself. Coordinators of every version must produce the same bytes
//! from the same log entry (invariant R1), so that text never changes in the state.

use coordinator_core::finding_kinds::{
    CHANGE_PENDING, KEY_LINEAGE_UNAPPROVED, RECOVERED_BY_FORCE, RESTORED,
};

/// Pairs of a stored phrase and its displayed form, applied in order.
type Phrases = &'static [(&'static str, &'static str)];

const PENDING_CHANGE: Phrases = &[
    (" asked for ", " requested "),
    ("and of all its points", "and all of its backups"),
    ("a shorter wait for acts that need a second admin", "a shorter delay for pending changes"),
    ("policies by which clusters keep fewer points", "a policy change that keeps fewer backups"),
    (
        "labels with which this cluster keeps fewer points",
        "a label change that keeps fewer backups of this cluster",
    ),
    ("names the points that would go", "lists the backups that would be pruned"),
    ("if that is wanted, another admin says", "to approve the change, have another admin run"),
    (", and it waits", ", after which the delay applies"),
    (
        "where there is no other, the wait alone does it",
        "if there is no other admin, only the delay applies, except to a policy from Helm values",
    ),
    ("; if not, ", "; to reject it, run "),
];

const NEW_SIGNING_KEY: Phrases = &[
    ("signs with a new key", "is using a new signing key"),
    (
        "it says that the one before is lost; no point is proved until an operator approves",
        "it reports that the previous key was lost; its backups are marked incomplete until an \
         admin approves",
    ),
    (
        "compare the fingerprint with what `strongroom agent keys` prints on the cluster, then \
         `strongroom cluster approve-lineage`",
        "have a signer run `strongroom cluster approve-lineage NAME` with a kubeconfig for the \
         cluster; for an agent on a host, add `--fingerprint` with the output of `strongroom agent \
         keys --dir DIR` there",
    ),
    ("if nobody lost a key", "if no key was lost"),
];

const FORCED_RECOVERY: Phrases = &[
    (
        "What only those had acknowledged",
        "Data that only the removed coordinators had acknowledged, including any revocations,",
    ),
    (
        "that it had, and that were not known to be committed, became so",
        "were committed without confirmation from a quorum",
    ),
    ("are held by nobody any more, so that", "are missing from every coordinator, so"),
    ("recovery points do not restore in full", "backups cannot be fully restored"),
    ("must not come back", "must never rejoin"),
    (
        "three vote; have every agent back up. Then",
        "there are three voters; back up every cluster, then",
    ),
];

const SNAPSHOT_RESTORE: Phrases = &[
    (
        "check `strongroom backup list` and `strongroom policy show`",
        "run `strongroom fleet recover --finish`. In a script, check `strongroom backup list` and \
         `strongroom policy show`",
    ),
    (
        "what was committed after that moment is not here",
        "changes after that time are missing, and later revocations are undone",
    ),
    (
        "other later changes are lost",
        "other later changes are lost, and later revocations are undone",
    ),
    (
        "make sure that no coordinator",
        "check `strongroom user list`, `strongroom cluster list` and `strongroom access list`, and \
         repeat any revocations that were undone; make sure that no coordinator",
    ),
    (
        "runs any more, let every cluster back up, look at",
        "is still running, back up every cluster, check",
    ),
    ("until then no point goes by the snapshot's policies", "pruning is paused until you do"),
];

/// Agents write these phrases in several kinds of finding, and `apply` parses them.
const LOSS: Phrases = &[
    ("last full point: ", "last good backup: "),
    ("last point with that: ", "last good backup: "),
    ("last point of the first one: ", "last backup of the previous cluster: "),
];

/// Returns the displayed form of a finding's message or remedy.
pub(super) fn finding(kind: &str, stored: &str) -> String {
    let tables = [
        (CHANGE_PENDING.name, PENDING_CHANGE),
        (KEY_LINEAGE_UNAPPROVED.name, NEW_SIGNING_KEY),
        (RECOVERED_BY_FORCE.name, FORCED_RECOVERY),
        (RESTORED.name, SNAPSHOT_RESTORE),
    ];
    let reword = |phrases: Phrases| {
        phrases.iter().fold(stored.to_owned(), |text, &(from, to)| text.replace(from, to))
    };
    let Some((_, phrases)) = tables.into_iter().find(|(name, _)| *name == kind) else {
        return reword(LOSS);
    };
    let text = reword(phrases);
    with_date(&text).unwrap_or(text)
}

/// Returns the displayed form of the reason why a source is incomplete.
pub(super) fn reason(stored: &str) -> String {
    stored
        .replace("a new key that no operator has approved", "a new key that no admin has approved")
}

/// Replaces a log time in milliseconds with a date.
fn with_date(text: &str) -> Option<String> {
    let (before, rest) = text.split_once("log time ")?;
    let (millis, after) = rest.split_once(" ms")?;
    let at = jiff::Timestamp::from_millisecond(millis.parse().ok()?).ok()?;
    Some(format!("{before}{at:.0}{after}"))
}

#[cfg(test)]
mod tests {
    use super::finding;

    #[test]
    fn pending_change_is_reworded_and_keeps_its_values() {
        assert_eq!(
            finding("act-waits", "ada asked for policies by which clusters keep fewer points"),
            "ada requested a policy change that keeps fewer backups"
        );
        let stored = "if that is wanted, another admin says `strongroom pending approve 7`, and it \
                      waits; if not, `strongroom pending cancel 7`";
        assert_eq!(
            finding("act-waits", stored),
            "to approve the change, have another admin run `strongroom pending approve 7`, after \
             which the delay applies; to reject it, run `strongroom pending cancel 7`"
        );
    }

    #[test]
    fn restored_finding_shows_a_date() {
        let stored = "the fleet was restored from a snapshot of log time 86400000 ms and is \
                      generation 2: what was committed after that moment is not here";
        assert_eq!(
            finding("restored", stored),
            "the fleet was restored from a snapshot of 1970-01-02T00:00:00Z and is generation 2: \
             changes after that time are missing, and later revocations are undone"
        );
    }

    #[test]
    fn other_kinds_are_unchanged() {
        let stored = "ada asked for log time 5 ms";
        assert_eq!(finding("disk-full", stored), stored);
    }
}
