//! The coordinator requests that raise, clear and list findings, and that hold the backups which
//! findings name.

use std::sync::Arc;

use backup::source::findings::send_batch;
use backup::store;
use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::v1::backup_client::BackupClient;
use proto::{ApiError, v1};
use proto_types::{Code, Epoch, Sequence};

use super::findings::report_batches;

const HOUR_MILLIS: u64 = 3_600_000;
/// Duration of each hold. An agent cannot place a hold longer than eight days.
const HOLD_MILLIS: u64 = 7 * 24 * HOUR_MILLIS;
/// A hold is renewed when less than this time remains.
pub(super) const HOLD_RENEW_MILLIS: u64 = 6 * 24 * HOUR_MILLIS;
/// Minimum interval between queries for open findings, because change-triggered backups can run
/// seconds apart.
pub(super) const FINDINGS_POLL_MILLIS: u64 = 10 * 60_000;
/// The coordinators hold at most this many backups per finding.
pub(super) const HELD_MAX: usize = 64;

/// Manages a cluster's findings as the agent of one epoch.
pub(crate) struct FindingsClient {
    pub(super) client: Arc<FleetClient>,
    pub(super) cluster: String,
    pub(super) epoch: Epoch,
    pub(super) env: Env,
}

impl FindingsClient {
    /// Raises and clears findings.
    pub(crate) async fn send(
        &self,
        raise: Vec<v1::Finding>,
        clear: Vec<v1::Finding>,
    ) -> Result<(), ApiError> {
        for (raise, clear) in report_batches(raise, clear) {
            send_batch(&self.client, self.epoch, raise, clear).await?;
        }
        Ok(())
    }

    /// Returns the cluster's open findings without their messages, or `None` if the coordinators do
    /// not provide them.
    pub(crate) async fn list_open(&self) -> Result<Option<Vec<v1::Finding>>, ApiError> {
        let response = self.query().await?;
        Ok(response.answered.then_some(response.standing))
    }

    /// Queries the cluster's open findings, and whether the coordinators hold backups for them.
    pub(super) async fn query(&self) -> Result<v1::ReportFindingsResponse, ApiError> {
        let request = v1::ReportFindingsRequest {
            write_id: Some(self.client.next_write_id()),
            epoch: self.epoch.get(),
            ask: true,
            ..v1::ReportFindingsRequest::default()
        };
        self.client
            .call("listing open findings", |channel| {
                let request = request.clone();
                async move { BackupClient::new(channel).report_findings(request).await }
            })
            .await
    }

    /// Holds a backup for a week and returns the hold's expiry time.
    pub(super) async fn place_timed_hold(&self, backup: u64) -> Result<u64, ApiError> {
        let until = self.env.clock.now().plus_millis(HOLD_MILLIS);
        match store::hold(&self.client, &self.cluster, Sequence::new(backup), until).await {
            Err(error) if error.code() != Code::PointNotFound => Err(error),
            // A backup that no longer exists needs no hold.
            Ok(()) | Err(_) => Ok(until.as_millis()),
        }
    }
}
