//! Records which version of the agent backs up each cluster.

use std::sync::Arc;

use proto_types::{ClusterId, Level};

use crate::clusters;
use crate::limits::AGENT_VERSION_BYTES_MAX;
use crate::outcome::Outcome;
use crate::refusal::{Field, Refusal};
use crate::retention::PROTECTION_LEVEL;
use crate::rows::Cluster;
use crate::state::State;

/// The release of an agent, as reported by that agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentVersion {
    /// The version number, for display.
    pub version: String,
    /// The highest feature level that the agent supports.
    pub level: Level,
}

impl AgentVersion {
    /// Whether the version number is short and safe to display.
    pub fn is_valid(&self) -> bool {
        (1..=AGENT_VERSION_BYTES_MAX).contains(&self.version.len())
            && self.version.bytes().all(|byte| byte.is_ascii_graphic())
    }
}

/// See [`crate::Command::RecordAgent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordAgent {
    pub cluster: ClusterId,
    /// `None` for releases that do not report their version.
    pub agent: Option<AgentVersion>,
}

pub(crate) fn record(state: &mut State, command: &RecordAgent) -> Result<Outcome, Refusal> {
    let cluster = clusters::require(state, &command.cluster)?;
    if command.agent.as_ref().is_some_and(|agent| !agent.is_valid()) {
        return Err(Refusal::InvalidField { field: Field::AgentVersion });
    }
    let cluster = Cluster { agent: command.agent.clone(), ..cluster.clone() };
    state.clusters.insert(cluster.id, Arc::new(cluster));
    Ok(Outcome::AgentRecorded)
}

impl Cluster {
    /// Whether the cluster's agent detects mass deletion and mass overwrite.
    pub fn agent_detects_loss(&self) -> bool {
        self.agent.as_ref().is_some_and(|agent| agent.level >= PROTECTION_LEVEL)
    }
}
