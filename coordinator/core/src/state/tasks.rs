//! Queries on tasks and their runs.

use std::collections::BTreeSet;

use proto_types::{ClusterId, LogIndex, LogTime};

use super::State;
use crate::model::{Task, TaskRun};

impl State {
    /// Returns the task with this ID.
    pub fn task(&self, id: LogIndex) -> Option<&Task> {
        self.tasks.tasks.get(&id).map(AsRef::as_ref)
    }

    /// Returns all tasks, oldest first.
    pub fn tasks(&self) -> impl DoubleEndedIterator<Item = (LogIndex, &Task)> {
        self.tasks.tasks.iter().map(|(id, task)| (*id, task.as_ref()))
    }

    /// Returns the runs of a task, ordered by cluster ID.
    pub fn runs_of_task(&self, id: LogIndex) -> impl Iterator<Item = (ClusterId, &TaskRun)> {
        let clusters = self.task(id).into_iter().flat_map(|task| &task.clusters);
        clusters.filter_map(move |cluster| Some((*cluster, self.tasks.runs.get(&(*cluster, id))?)))
    }

    /// Returns the runs of a cluster with their tasks, oldest first.
    pub fn runs_of_cluster(
        &self,
        cluster: ClusterId,
    ) -> impl DoubleEndedIterator<Item = (LogIndex, &Task, &TaskRun)> {
        let all = (cluster, LogIndex::new(0))..=(cluster, LogIndex::new(u64::MAX));
        self.tasks.runs.range(all).filter_map(|((_, id), run)| Some((*id, self.task(*id)?, run)))
    }

    /// Returns the tasks that have a run whose time has passed.
    pub fn tasks_to_expire(&self, now: LogTime) -> BTreeSet<LogIndex> {
        let open = self.tasks.runs.iter().filter(|(_, run)| run.state.is_open());
        let expired =
            open.filter(|((_, id), run)| self.task(*id).is_some_and(|it| run.is_expired(it, now)));
        expired.map(|((_, id), _)| *id).collect()
    }
}
