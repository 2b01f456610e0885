//! Encodes tasks and their runs, backup coverage, drills and agent schedules, in log entries and in
//! the state.

use proto_types::{ClusterId, DrillResult, LogIndex};

use super::retention::WireSelector;
use crate::command::{CommitOrigin, CreateTask, RecordDrill, RecordSchedules, TaskRef, UpdateTask};
use crate::model::{
    AgentSchedules, BackupCoverage, BackupGap, CronSchedule, Drill, DrillHistory, SourceCoverage,
    Task, TaskRun,
};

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
        repeated<uint64> tasks = 2;
        repeated<string> skipped_sources = 3;
    }

    message WireTask for Task {
        uint32 kind = 1;
        uint64 sequence = 2;
        string created_by = 3;
        uint64 created = 4;
        uint64 ttl_ms = 5;
        bytes clusters = 6;
    }

    message WireTaskRun for TaskRun {
        uint32 state = 1;
        uint64 updated = 2;
        uint64 sequence = 3;
        string error = 4;
    }

    message WireBackupGap for BackupGap {
        string source = 1;
        uint64 duration_ms = 2;
        uint64 ended = 3;
    }

    message WireDrillResult for DrillResult {
        uint64 sequence = 1;
        bytes manifest = 2;
        uint32 depth = 3;
        uint64 items = 4;
        uint64 duration_ms = 5;
        uint64 finished = 6;
        string error = 7;
    }

    message WireRecordDrill for RecordDrill {
        bytes cluster = 1;
        message<WireDrillResult> result = 2;
        bytes certificate = 3;
        bytes signature = 4;
        uint64 task = 5;
    }

    message WireDrill for Drill {
        message<WireDrillResult> result = 1;
        uint64 recorded = 2;
        string user = 3;
        bytes signer = 4;
        bytes signature = 5;
        bool is_of_old_backup = 6;
    }

    message WireCronSchedule for CronSchedule {
        string pattern = 1;
        string time_zone = 2;
    }

    message WireAgentSchedules for AgentSchedules {
        message<WireCronSchedule> own = 1;
        list<WireCronSchedule> central = 2;
    }

    message WireRecordSchedules for RecordSchedules {
        bytes cluster = 1;
        message<WireAgentSchedules> schedules = 2;
    }

    message WireTaskEntry for LogIndex => Task {
        #[key] uint64 id = 1;
        #[value] message<WireTask> task = 2;
    }

    message WireTaskRunEntry for (ClusterId, LogIndex) => TaskRun {
        #[key] bytes cluster = 1;
        #[key] uint64 task = 2;
        #[value] message<WireTaskRun> run = 3;
    }

    message WireSourceEntry for String => SourceCoverage {
        #[key] string source = 1;
        uint64 since = 2;
        bool is_backed_up = 3;
        bool is_failing = 4;
    }

    message WireCoverageEntry for ClusterId => BackupCoverage {
        #[key] bytes cluster = 1;
        uint64 known_since = 2;
        list<WireSourceEntry> sources = 3;
        list<WireBackupGap> gaps = 4;
    }

    message WireDrillsEntry for ClusterId => DrillHistory {
        #[key] bytes cluster = 1;
        #[value] list<WireDrill> drills = 2;
    }

    message WireSchedulesEntry for ClusterId => AgentSchedules {
        #[key] bytes cluster = 1;
        #[value] message<WireAgentSchedules> schedules = 2;
    }
}

wire_wrappers!(DrillHistory.0 as Vec<WireDrill>;);
