//! Records which version of the agent backs up each cluster, and which schedules it follows.

use std::sync::Arc;

use crate::command::{RecordAgent, RecordSchedules};
use crate::limits::SCHEDULES_MAX;
use crate::model::{AgentSchedules, Cluster, CronSchedule, Field, Outcome, Refusal};
use crate::state::State;
use crate::state::preconditions::require_cluster;

pub(crate) fn record(state: &mut State, command: &RecordAgent) -> Result<Outcome, Refusal> {
    let cluster = require_cluster(state, &command.cluster)?;
    if command.agent.as_ref().is_some_and(|agent| !agent.is_valid()) {
        return Err(Refusal::InvalidField { field: Field::AgentVersion });
    }
    let cluster = Cluster { agent: command.agent.clone(), ..cluster.clone() };
    if cluster.has_outdated_agent() {
        state.agent_schedules.remove(&cluster.id);
    }
    state.clusters.insert(cluster.id, Arc::new(cluster));
    Ok(Outcome::AgentRecorded)
}

pub(crate) fn record_schedules(
    state: &mut State,
    command: &RecordSchedules,
) -> Result<Outcome, Refusal> {
    require_cluster(state, &command.cluster)?;
    let AgentSchedules { own, central } = &command.schedules;
    if central.len() > SCHEDULES_MAX || !own.iter().chain(central).all(CronSchedule::is_valid) {
        return Err(Refusal::InvalidField { field: Field::Schedules });
    }
    match command.schedules == AgentSchedules::default() {
        true => state.agent_schedules.remove(&command.cluster),
        false => state.agent_schedules.insert(command.cluster, Arc::new(command.schedules.clone())),
    };
    Ok(Outcome::AgentRecorded)
}
