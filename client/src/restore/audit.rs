//! Records restores in the audit log. Recording is best effort, and never fails a restore.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use backup::restore::{
    RestoreAction, RestoreMode, RestoreOutcome, RestorePlan, RestoreTarget, RestoreVerdict,
    count_outcomes,
};
use backup::store::BackupInfo;
use proto::fleet_client::FleetClient;
use proto::v1::audit_client::AuditClient;
use proto::v1::record_backup_use_request::Usage;
use proto::v1::{self, RestoreCounts, RestoreResult, RestoreTargetKind};
use proto_types::Code;

use crate::{Error, Session};

/// Maximum time to wait for an entry. It covers a leader election.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to wait for the result's entry if the first entry could not be recorded.
const TIMEOUT_AFTER_FAILURE: Duration = Duration::from_secs(2);

/// Reports the start and the result of one restore to the coordinators.
pub(crate) struct RestoreAudit<'a> {
    session: &'a Session,
    /// `None` for a restore from a file, which contacts no coordinator (invariant A1).
    connection: Option<Arc<FleetClient>>,
    backup: &'a BackupInfo,
    targets: Vec<i32>,
    is_dry_run: bool,
    pub(super) is_undo: bool,
    counts: Cell<Option<RestoreCounts>>,
    has_succeeded: Cell<bool>,
    has_missed_entry: Cell<bool>,
}

impl<'a> RestoreAudit<'a> {
    pub(crate) fn new(
        session: &'a Session,
        connection: Option<Arc<FleetClient>>,
        backup: &'a BackupInfo,
        targets: &[Box<dyn RestoreTarget>],
        mode: RestoreMode,
    ) -> Self {
        let kinds = targets.iter().map(|target| target.kind());
        Self::of_kinds(session, connection, backup, kinds, mode != RestoreMode::Apply)
    }

    pub(super) fn of_kinds<'k>(
        session: &'a Session,
        connection: Option<Arc<FleetClient>>,
        backup: &'a BackupInfo,
        kinds: impl Iterator<Item = &'k str>,
        is_dry_run: bool,
    ) -> Self {
        Self {
            session,
            connection,
            backup,
            targets: kinds.map(|kind| RestoreTargetKind::of_name(kind).into()).collect(),
            is_dry_run,
            is_undo: false,
            counts: Cell::default(),
            has_succeeded: Cell::default(),
            has_missed_entry: Cell::default(),
        }
    }

    /// Records the plan before anything is written, so that a killed restore leaves an entry.
    pub(crate) async fn record_start(&self, plan: &RestorePlan<'_>) {
        let planned = plan.parts().flat_map(|part| part.planned());
        let conflicts = planned.filter(|item| item.action == RestoreAction::Conflict).count();
        if conflicts > 0 {
            // The restore will not start.
            let counts = RestoreCounts { failed: conflicts as u64, ..RestoreCounts::default() };
            return self.counts.set(Some(counts));
        }
        let mut counts = RestoreCounts::default();
        plan.parts().for_each(|part| count_outcomes(&mut counts, part, None));
        self.record_started(counts).await;
    }

    /// Records that the planned changes are about to be written.
    pub(super) async fn record_started(&self, counts: RestoreCounts) {
        if self.connection.is_none() {
            let note = "a restore without coordinators is not recorded in the audit log";
            return self.session.observer().note(note);
        }
        self.record(RestoreResult::Started, Some(counts), None).await;
    }

    /// Keeps the counts and the verdict of a restore that ran to its end.
    pub(crate) fn set_outcome(&self, outcome: &RestoreOutcome<'_>) {
        let mut counts = RestoreCounts::default();
        for (part, output) in outcome.plan.parts().zip(&outcome.outputs) {
            count_outcomes(&mut counts, part, output.report.as_ref());
        }
        self.set_result(
            Some(counts),
            matches!(outcome.verdict, RestoreVerdict::Restored | RestoreVerdict::Previewed),
        );
    }

    /// Keeps the values that [`Self::record_result`] reports.
    pub(super) fn set_result(&self, counts: Option<RestoreCounts>, has_succeeded: bool) {
        self.counts.set(counts);
        self.has_succeeded.set(has_succeeded);
    }

    /// Records the result. An error after a successful outcome, such as a closed standard output,
    /// does not make the restore a failed one.
    pub(crate) async fn record_result(&self, error: Option<Code>) {
        match self.has_succeeded.get() {
            true => self.record(RestoreResult::Succeeded, self.counts.get(), None).await,
            false => self.record(RestoreResult::Failed, self.counts.get(), error).await,
        }
    }

    async fn record(
        &self,
        result: RestoreResult,
        counts: Option<RestoreCounts>,
        code: Option<Code>,
    ) {
        let Some(connection) = &self.connection else { return };
        let request = v1::RecordBackupUseRequest {
            write_id: Some(connection.next_write_id()),
            cluster_id: self.backup.cluster.as_bytes().to_vec().into(),
            sequence: self.backup.sequence.get(),
            usage: Some(Usage::Restore(v1::RestoreUse {
                targets: self.targets.clone(),
                dry_run: self.is_dry_run,
                undo: self.is_undo,
                counts,
                result: result.into(),
                error_code: code.map(|code| code.as_str().to_owned()).unwrap_or_default(),
            })),
        };
        let timeout = if self.has_missed_entry.get() { TIMEOUT_AFTER_FAILURE } else { TIMEOUT };
        let call =
            rpc!(connection, "recording the restore", AuditClient::record_backup_use, request);
        let error: Error = match tokio::time::timeout(timeout, call).await {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => error,
            Err(_) => Error::new(Code::DeadlineExceeded, "the coordinators did not respond"),
        };
        self.has_missed_entry.set(true);
        let what = if result == RestoreResult::Started { "start" } else { "result" };
        self.session.observer().warn(&format!(
            "the {what} of this restore may be missing from the audit log: {}",
            error.cli_message()
        ));
    }
}
