//! Detects finished runs: objects that a controller executes once, such as a pipeline run or a
//! database restore. Only the status prevents such an object from running again.

use serde_json::Value;

use super::generated;
use super::name::KindName;

/// Suffixes of the kind names of runs.
const RUN_KIND_SUFFIXES: [&str; 10] = [
    "Backup",
    "BackupSession",
    "Execution",
    "Job",
    "Migration",
    "OpsRequest",
    "Restore",
    "RestoreSession",
    "Run",
    "Workflow",
];
/// Prefixes of kinds that create runs repeatedly.
const RECURRING_KIND_PREFIXES: [&str; 4] = ["Cron", "Recurring", "Scaled", "Scheduled"];
/// Status fields that hold a completion time.
const COMPLETION_TIME_FIELDS: [&str; 9] = [
    "completedAt",
    "completionTime",
    "completionTimestamp",
    "endTime",
    "finishTime",
    "finishTimestamp",
    "finishedAt",
    "stoppedAt",
    "terminationTime",
];
/// Status fields that hold a phase, either directly or in a nested object.
const PHASE_FIELDS: [&str; 6] =
    ["phase", "state", "applicationState", "jobDeploymentStatus", "jobStatus", "status"];
/// Terminal phases, in lowercase.
const TERMINAL_PHASES: [&str; 11] = [
    "canceled",
    "cancelled",
    "complete",
    "completed",
    "failed",
    "finished",
    "partiallyfailed",
    "succeed",
    "succeeded",
    "success",
    "successful",
];
/// Terminal condition types.
const TERMINAL_CONDITIONS: [&str; 5] = ["Complete", "Completed", "Failed", "Finished", "Succeeded"];

/// Returns whether an object is a finished run.
///
/// Custom kinds are open-ended, and a long-lived object such as an operator installation can also
/// succeed or fail. Two of three signals are therefore required: the kind name, a completion time
/// and a terminal state.
pub(crate) fn is_finished(kind: &KindName, object: &Value) -> bool {
    let (spec, status) = (&object["spec"], &object["status"]);
    if !kind.is_extension() || !status.is_object() {
        return generated::is_finished(kind, object);
    }
    let is_for_ever = RECURRING_KIND_PREFIXES.iter().any(|word| kind.kind.starts_with(word))
        || ["cron", "schedule", "schedules"].iter().any(|field| !spec[*field].is_null());
    let name_matches = RUN_KIND_SUFFIXES.iter().any(|word| kind.kind.ends_with(word));
    let is_timed = COMPLETION_TIME_FIELDS
        .iter()
        .any(|field| status[*field].as_str().is_some_and(|t| !t.is_empty()));
    let signs = [name_matches, is_timed, has_terminal_state(status, is_timed)];
    !is_for_ever && signs.iter().filter(|sign| **sign).count() >= 2
}

fn has_terminal_state(status: &Value, is_timed: bool) -> bool {
    let is_end = |word: &Value| {
        word.as_str()
            .is_some_and(|word| TERMINAL_PHASES.contains(&word.to_ascii_lowercase().as_str()))
    };
    let mut words = PHASE_FIELDS.iter().map(|field| &status[*field]);
    let ends = |condition: &Value| {
        // Some controllers set `Succeeded=False` from the start.
        let is_known = condition["status"] == "True"
            || is_timed && condition["type"] == "Succeeded" && condition["status"] == "False";
        is_known && TERMINAL_CONDITIONS.iter().any(|end| condition["type"] == *end)
    };
    words.any(|word| is_end(word) || is_end(&word["state"]) || is_end(&word["phase"]))
        || status["conditions"].as_array().into_iter().flatten().any(ends)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_runs_need_two_signals_to_be_finished() {
        let condition = |of: &str, is: &str| json!({"conditions": [{"type": of, "status": is}]});
        let phase = |phase: &str| json!({"phase": phase});
        let timed = |field: &str, mut status: Value| {
            status[field] = json!("2026-12-24T08:00:00Z");
            status
        };
        for (kind, status, expected) in [
            ("tekton.dev/PipelineRun", condition("Succeeded", "True"), true),
            ("tekton.dev/TaskRun", condition("Succeeded", "Unknown"), false),
            ("tekton.dev/TaskRun", condition("Succeeded", "False"), false),
            ("tekton.dev/TaskRun", timed("completionTime", condition("Succeeded", "False")), true),
            ("core.kubestash.com/RestoreSession", phase("Succeeded"), true),
            ("core.kubestash.com/RestoreSession", phase("Running"), false),
            ("core.kubestash.com/RestoreSession", json!({}), false),
            ("postgresql.cnpg.io/Backup", timed("stoppedAt", phase("completed")), true),
            ("argoproj.io/AnalysisRun", phase("Successful"), true),
            ("kubeflow.org/PyTorchJob", condition("Failed", "True"), true),
            ("ray.io/RayJob", json!({"jobStatus": "SUCCEEDED"}), true),
            (
                "sparkoperator.k8s.io/SparkApplication",
                timed("terminationTime", json!({"applicationState": {"state": "COMPLETED"}})),
                true,
            ),
            ("batch.volcano.sh/Job", json!({"state": {"phase": "Completed"}}), true),
            // An unknown kind.
            ("example.com/Voyage", timed("completionTime", phase("Finished")), true),
            // Long-lived objects.
            ("example.com/Voyage", timed("completionTime", phase("Running")), false),
            ("operators.coreos.com/ClusterServiceVersion", phase("Succeeded"), false),
            ("cluster.x-k8s.io/Machine", phase("Failed"), false),
            ("ceph.rook.io/CephCluster", phase("Running"), false),
            ("cert-manager.io/Certificate", condition("Ready", "True"), false),
            ("argoproj.io/CronWorkflow", phase("Succeeded"), false),
            // Built-in kinds, which are backed up in a finished state only with `everything`.
            ("batch/Job", condition("Complete", "True"), true),
            ("batch/Job", condition("Suspended", "True"), false),
            ("/Pod", phase("Succeeded"), true),
            ("apps/Deployment", condition("Complete", "True"), false),
        ] {
            let (group, name) = kind.split_once('/').unwrap();
            let found = is_finished(&KindName::new(group, name), &json!({"status": status}));
            assert_eq!(found, expected, "{kind} {status}");
        }
        let backup = json!({"spec": {"schedule": {"cron": "0 4 * * *"}}, "status": condition("Complete", "True")});
        assert!(!is_finished(&KindName::new("k8s.mariadb.com", "Backup"), &backup));
    }
}
