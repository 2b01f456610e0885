//! Words advice for the pages of a restore and of an undo, which have buttons instead of flags.

use backup::restore::{AdviceReader, ConflictPolicy, Operation, RequestChange};

use crate::pages::restore::CONFLICT_POLICIES;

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
                return Some("run `strongroom undo` with `--on-conflict skip`".to_owned());
            }
            (Operation::Undo, _) => return None,
            (_, RequestChange::Compare) => "read the preview".to_owned(),
            (_, RequestChange::OnConflict(policy)) => {
                format!("\"{}\"", CONFLICT_POLICIES.iter().find(|it| it.0 == policy.as_str())?.1)
            }
            (_, RequestChange::Omit(_)) => "clear the failed items in the preview".to_owned(),
            (_, RequestChange::AllowDataLoss) => "allow the data loss".to_owned(),
            (_, RequestChange::IntoCluster(name)) => {
                return Some(format!("run the equivalent command with `--into-cluster {name}`"));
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
