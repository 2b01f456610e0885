//! The result of a recovery.

use std::path::PathBuf;

use backup::text::escape::plain;
use proto_types::Code;
use serde::Serialize;

use crate::name_list::first_names;
use crate::{Error, Result};

/// A recovered fleet.
#[derive(Debug, Serialize)]
pub struct FleetRecoveryView {
    pub fleet: String,
    pub fleet_id: String,
    pub generation: u32,
    /// Whether an earlier run had restored the state.
    pub restored_before: bool,
    /// The ID of each cluster's newest backup.
    pub newest_backups: Vec<String>,
    /// The parts of the catalog that this run could not recover.
    pub left_out: Vec<String>,
    /// The IDs of the backups that lack a bundle.
    pub damaged_backups: Vec<String>,
    /// The number of coordinators that have joined.
    pub voters: usize,
    pub expected_voters: usize,
    /// Whether the recovery waited for the other coordinators.
    #[serde(skip)]
    pub has_waited: bool,
    /// The admin who is logged in.
    pub user: String,
    /// Whether this run has enrolled that admin.
    pub is_new_user: bool,
    pub operator_dir: PathBuf,
    /// `None` if no cluster was selected, or its keys could not be restored.
    pub agent: Option<RecoveredAgentView>,
}

/// An agent whose keys are restored.
#[derive(Debug, Serialize)]
pub struct RecoveredAgentView {
    pub cluster: String,
    /// Installs the agent or, if `needs_manifests` is set, only gives it its token. The token is a
    /// secret.
    pub install_command: String,
    /// Whether the agent's manifests must be applied too, because it was not a Helm release.
    pub needs_manifests: bool,
}

impl FleetRecoveryView {
    /// Returns `PARTIAL` if backups were left out or lack bundles, `DAMAGED` if a cluster's newest
    /// backup does, and `UNAVAILABLE` if the other coordinators did not join in time.
    pub fn require_complete(&self) -> Result<()> {
        let back_up = "back up every cluster now, and check `strongroom backup list --limit 0`";
        let (code, problem, remedy) = if !self.left_out.is_empty() {
            (Code::Partial, format!("it lacks {}", first_names(&self.left_out)), back_up)
        } else if !self.damaged_backups.is_empty() {
            let names = first_names(&self.damaged_backups);
            let has_newest = self.newest_backups.iter().any(|id| self.damaged_backups.contains(id));
            let remedy = "put the missing objects back into the bucket, where the coordinators find \
                          them, and back up every cluster now";
            let code = if has_newest { Code::Damaged } else { Code::Partial };
            (code, format!("bundles of these backups are missing: {names}"), remedy)
        } else if self.has_waited && self.voters < self.expected_voters {
            let problem = format!(
                "only {} of {} coordinators have joined",
                self.voters, self.expected_voters
            );
            (Code::Unavailable, problem, "check the others' logs and `strongroom node list`")
        } else {
            return Ok(());
        };
        let message = format!("the fleet is recovered, but {}", plain(&problem));
        Err(Error::new(code, message).with_remedy(remedy))
    }
}
