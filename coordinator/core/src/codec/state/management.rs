//! Writes and reads the state rows of tasks, backup coverage, drills and agent schedules.

use std::sync::Arc;

use super::super::DecodeError;
use super::super::convert::WireValue;
use super::super::history::{CoverageEntry, DrillsEntry};
use super::super::tasks::{TaskEntry, TaskRunEntry};
use super::super::wire::FieldLocation;
use super::rows::StateRow;
use super::{DATA_NAME, contradiction, insert_unique};
use crate::command::RecordSchedules;
use crate::levels::MANAGEMENT_LEVEL;
use crate::model::DrillHistory;
use crate::state::State;

pub(super) fn rows(state: &State) -> impl Iterator<Item = StateRow> {
    let tasks =
        state.tasks.tasks.iter().map(|(id, task)| {
            StateRow::Task(TaskEntry { id: *id, task: (**task).clone() }.to_wire())
        });
    let runs = state.tasks.runs.iter().map(|(&(cluster, task), run)| {
        StateRow::TaskRun(TaskRunEntry { cluster, task, run: run.clone() }.to_wire())
    });
    let coverage = state.coverage.iter();
    let coverage =
        coverage.map(|(id, row)| StateRow::Coverage(CoverageEntry::new(*id, row).to_wire()));
    let drills = state.drills.iter().map(|(id, drills)| {
        StateRow::Drills(DrillsEntry { cluster: *id, drills: drills.0.clone() }.to_wire())
    });
    let schedules = state.agent_schedules.iter().map(|(id, schedules)| {
        let schedules = (**schedules).clone();
        StateRow::AgentSchedules(RecordSchedules { cluster: *id, schedules }.to_wire())
    });
    tasks.chain(runs).chain(coverage).chain(drills).chain(schedules)
}

pub(super) fn add(state: &mut State, row: StateRow) -> Result<(), DecodeError> {
    let at = FieldLocation(DATA_NAME, "row");
    match row {
        _ if state.level < MANAGEMENT_LEVEL => {
            Err(contradiction("a row needs a higher feature level"))
        }
        StateRow::Task(row) => {
            let TaskEntry { id, task } = WireValue::from_wire(at, row)?;
            insert_unique(&mut state.tasks.tasks, id, Arc::new(task))
        }
        StateRow::TaskRun(row) => {
            let TaskRunEntry { cluster, task, run } = WireValue::from_wire(at, row)?;
            state.task(task).ok_or_else(|| contradiction("a run has no task"))?;
            insert_unique(&mut state.tasks.runs, (cluster, task), run)
        }
        StateRow::Coverage(row) => {
            let entry = CoverageEntry::from_wire(at, row)?;
            let cluster = entry.cluster;
            let coverage = entry.into_coverage().ok_or_else(|| at.invalid())?;
            insert_unique(&mut state.coverage, cluster, Arc::new(coverage))
        }
        StateRow::Drills(row) => {
            let DrillsEntry { cluster, drills } = WireValue::from_wire(at, row)?;
            insert_unique(&mut state.drills, cluster, Arc::new(DrillHistory(drills)))
        }
        StateRow::AgentSchedules(row) => {
            let RecordSchedules { cluster, schedules } = WireValue::from_wire(at, row)?;
            insert_unique(&mut state.agent_schedules, cluster, Arc::new(schedules))
        }
        _ => Err(at.invalid()),
    }
}
