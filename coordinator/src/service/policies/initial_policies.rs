//! Installs a new fleet's retention policies from the file that `fleet.policy` names.

use std::sync::Arc;

use coordinator_core::{Command, SetPolicies, State};
use proto::ApiError;
use proto_types::Code;

use crate::raft::{RaftNode, core_request};
use coordinator_config::Config;
use coordinator_policy::PolicyFile;

/// Returns whether the initial policies from this coordinator's config still have to be installed.
pub(crate) fn needs_initial_policies(config: &Config, state: &State) -> bool {
    config.fleet.policy.is_some() && state.accepts_initial_policies()
}

/// Installs the initial policies if they are due.
pub(crate) async fn install_initial_policies(
    config: &Config,
    raft: &RaftNode,
) -> Result<(), ApiError> {
    let state = raft.local().state;
    let is_due = needs_initial_policies(config, &state);
    let Some(path) = config.fleet.policy.as_ref().filter(|_| is_due) else { return Ok(()) };
    let text = coordinator_policy::LIMIT.read_text(path).map_err(|error| {
        ApiError::new(Code::InvalidConfig, format!("fleet.policy: {}: {error}", path.display()))
    })?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let policies = Arc::new(PolicyFile::parse(&name, &text)?.policies);
    let command = Command::SetPolicies(SetPolicies { policies });
    raft.propose_here(core_request(None, command)).await.map(drop)
}
