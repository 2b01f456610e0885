//! Encodes tasks and their runs, in log entries and in the state.

use prost::Message;
use proto_types::{ClusterId, LogIndex};

use super::convert::{WireValue, wire_messages, wire_value};
use super::retention::{WireTerm, get_term, put_term};
use super::wire::FieldLocation;
use crate::command::{CommitOrigin, CreateTask, TaskRef, UpdateTask};
use crate::model::{PolicySelectorTerm, Task, TaskRun};

/// A task with its ID, as a row of the state.
pub(super) struct TaskEntry {
    pub(super) id: LogIndex,
    pub(super) task: Task,
}

/// A run with its key, as a row of the state.
pub(super) struct TaskRunEntry {
    pub(super) cluster: ClusterId,
    pub(super) task: LogIndex,
    pub(super) run: TaskRun,
}

type Selector = Vec<(String, PolicySelectorTerm)>;

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireSelector {
    #[prost(message, repeated, tag = "1")]
    terms: Vec<WireTerm>,
}

wire_value!(
    message Selector as WireSelector,
    |terms| WireSelector { terms: terms.iter().map(|(key, term)| put_term(key, term)).collect() },
    |at, wire| {
        let terms: Selector = wire.terms.iter().map(get_term).collect();
        let is_canonical = WireValue::<WireSelector>::to_wire(&terms) == wire;
        if is_canonical { Ok(terms) } else { Err(FieldLocation::invalid(at)) }
    }
);

wire_messages! {
    message WireCreateTask for CreateTask {
        uint32 kind = 1;
        bytes clusters = 2;
        message<WireSelector> selector = 3;
        uint64 ttl_ms = 4;
        uint64 sequence = 5;
    }

    message WireTaskRef for TaskRef {
        uint64 task = 1;
    }

    message WireUpdateTask for UpdateTask {
        bytes cluster = 1;
        uint64 epoch = 2;
        uint64 task = 3;
        string error = 4;
    }

    message WireCommitOrigin for CommitOrigin {
        bool is_requested = 1;
        repeated uint64 tasks = 2;
        repeated string skipped_sources = 3;
    }

    message WireTask for Task {
        uint32 kind = 1;
        uint64 sequence = 2;
        string created_by = 3;
        uint64 created = 4;
        uint64 ttl_ms = 5;
        bytes clusters = 6;
    }

    message WireTaskEntry for TaskEntry {
        uint64 id = 1;
        message<WireTask> task = 2;
    }

    message WireTaskRun for TaskRun {
        uint32 state = 1;
        uint64 updated = 2;
        uint64 sequence = 3;
        string error = 4;
    }

    message WireTaskRunEntry for TaskRunEntry {
        bytes cluster = 1;
        uint64 task = 2;
        message<WireTaskRun> run = 3;
    }
}
