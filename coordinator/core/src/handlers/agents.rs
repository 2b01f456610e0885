//! Records which version of the agent backs up each cluster.

use std::sync::Arc;

use crate::command::RecordAgent;
use crate::model::{Cluster, Field, Outcome, Refusal};
use crate::state::State;
use crate::state::preconditions::require_cluster;

pub(crate) fn record(state: &mut State, command: &RecordAgent) -> Result<Outcome, Refusal> {
    let cluster = require_cluster(state, &command.cluster)?;
    if command.agent.as_ref().is_some_and(|agent| !agent.is_valid()) {
        return Err(Refusal::InvalidField { field: Field::AgentVersion });
    }
    let cluster = Cluster { agent: command.agent.clone(), ..cluster.clone() };
    state.clusters.insert(cluster.id, Arc::new(cluster));
    Ok(Outcome::AgentRecorded)
}
