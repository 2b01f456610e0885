//! Renders advice for a team, which has the fields of a request instead of flags. Performs no I/O.

use backup::restore::{AdviceReader, ConflictPolicy, RequestChange};

use super::status::reference;
use crate::restore::admin_command;

/// The maximum length of `spec.include`.
const INCLUDE_MAX: usize = 100;

/// The team whose request used this backup.
pub(super) struct Team<'a> {
    pub(super) backup: &'a str,
}

impl Team<'_> {
    /// Returns the instruction for repeating the request, with further fields of the spec.
    pub(super) fn request(&self, fields: &str) -> String {
        format!(
            "create the request again with a new name and `expires`, without `at`, and with `backup: {}`{fields}",
            self.backup
        )
    }
}

impl AdviceReader for Team<'_> {
    fn repeat(&self, change: &RequestChange) -> Option<String> {
        Some(match change {
            RequestChange::None => self.request(""),
            RequestChange::OnConflict(
                policy @ (ConflictPolicy::Skip | ConflictPolicy::Overwrite),
            ) => self.request(&format!(" and `onConflict: {}`", policy.as_str())),
            // A request cannot exclude objects, and only the paused ones are left to do.
            RequestChange::Omit(rest) if rest.paused.is_empty() => return None,
            RequestChange::Omit(rest) => {
                let names = rest.paused.iter().take(INCLUDE_MAX).map(|path| self.name(path));
                self.request(&format!(" and `include: [{}]`", Vec::from_iter(names).join(", ")))
            }
            RequestChange::Compare => return None,
            RequestChange::ReattachVolumes { claims, .. } => {
                format!("ask a cluster admin to run `{}`", admin_command(self.backup, claims))
            }
            _ => "ask a cluster admin, who can do that with the strongroom CLI".to_owned(),
        })
    }

    fn name(&self, path: &str) -> String {
        reference(path.as_bytes())
    }
}
