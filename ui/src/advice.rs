//! Renders advice for the pages of a restore and of an undo, which have buttons instead of flags.

use backup::restore::{AdviceReader, ConflictPolicy, Operation, RequestChange};

/// The values of the restore form's conflict field, with their labels.
pub(crate) const CONFLICT_POLICIES: [(&str, &str); 4] = [
    ("fail", "Stop, and change nothing"),
    ("skip", "Keep the existing item"),
    ("overwrite", "Save the existing item, then overwrite it"),
    ("recreate", "Overwrite, and recreate objects if needed"),
];

/// The user of a page, with the name of the button that repeats its operation.
pub(crate) struct PageUser {
    pub(crate) operation: Operation,
    pub(crate) button: &'static str,
}

impl AdviceReader for PageUser {
    fn repeat(&self, change: &RequestChange) -> Option<String> {
        let option = match (self.operation, change) {
            (_, RequestChange::None) => return Some(format!("choose {}", self.button)),
            (Operation::Undo, RequestChange::OnConflict(ConflictPolicy::Overwrite)) => {
                "Save and undo them too".to_owned()
            }
            (Operation::Undo, RequestChange::Omit(_)) => {
                return Some("choose Undo everything else".to_owned());
            }
            (Operation::Undo, _) => return None,
            (_, RequestChange::Compare) => "read the preview".to_owned(),
            (_, RequestChange::OnConflict(policy)) => {
                format!("\"{}\"", CONFLICT_POLICIES.iter().find(|it| it.0 == policy.as_str())?.1)
            }
            (_, RequestChange::Omit(rest)) => {
                format!("exclude the paths `{}`", rest.patterns.join("`, `"))
            }
            (_, RequestChange::Only(patterns)) => {
                format!("include the paths `{}`", patterns.join("`, `"))
            }
            (_, RequestChange::ReattachVolumes { .. }) => "reattach the volumes".to_owned(),
            (_, RequestChange::AllowDataLoss) => "allow the data loss".to_owned(),
            (_, RequestChange::IntoCluster(_)) => {
                "\"Allow a target other than the one that was backed up\"".to_owned()
            }
            _ => {
                return Some(
                    "use the equivalent command, as docs/kubernetes-restore.md describes"
                        .to_owned(),
                );
            }
        };
        Some(format!("choose {}, and then {option}", self.button))
    }
}
