//! Keeps a coordinator stopped after its committed Raft log has diverged from the leader's
//! (invariant R5). Its data directory may hold the only copy of some backups, so only `coordinator
//! recover` starts it again.

use proto::ApiError;
use proto::env::Env;
use proto_types::{Code, NodeId};
use storage::data_dir::DataDir;
use storage::raft::history;

/// The runbook for coordinators that were restored from old disk images.
pub const RUNBOOK: &str = "docs/lost-coordinators.md#diverged-histories";

/// Returns the error with which a diverged coordinator exits.
pub(crate) fn error(node: NodeId, reason: &str) -> ApiError {
    ApiError::new(
        Code::Damaged,
        format!(
            "coordinator {node} stopped because its history has diverged from the other \
             coordinators: {reason}. This happens when coordinators are restored from old disk \
             images. Do not delete its data directory, which may hold the only copy of the \
             newest backups. Stop all coordinators and follow {RUNBOOK}"
        ),
    )
}

/// Marks the data directory as diverged and returns the error to exit with.
pub(crate) async fn record(env: &Env, data_dir: &DataDir, reason: String) -> ApiError {
    let (error, data_dir) = (error(data_dir.identity().node, &reason), data_dir.clone());
    tracing::error!(
        event = "history_diverged",
        reason,
        "stopping to protect this coordinator's data"
    );
    let marked = env.blocking("mark-diverged", move || history::mark_diverged(&data_dir, &reason));
    match marked.await {
        Ok(Ok(())) => {}
        // The next start repeats the check before it follows a leader.
        failed => tracing::warn!(?failed, "cannot mark the data directory as diverged"),
    }
    error
}

/// Returns the recorded reason if the data directory is marked as diverged.
pub(crate) fn recorded(data_dir: &DataDir) -> Result<Option<String>, ApiError> {
    history::read_divergence(data_dir).map_err(|cause| {
        let path = data_dir.path().display();
        ApiError::new(Code::LocalIo, format!("cannot read {path}/DIVERGED: {cause}"))
    })
}
