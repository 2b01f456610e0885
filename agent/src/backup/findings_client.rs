//! The coordinator requests that raise, clear and list findings.

use std::sync::Arc;

use backup::source::findings::send_batch;
use proto::fleet_client::FleetClient;
use proto::v1::backup_client::BackupClient;
use proto::{ApiError, v1};
use proto_types::Epoch;

use super::findings::report_batches;

/// Minimum interval between queries for open findings, because change-triggered backups can run
/// seconds apart.
pub(super) const FINDINGS_POLL_MILLIS: u64 = 10 * 60_000;
/// The coordinators hold at most this many backups per finding.
pub(super) const HELD_MAX: usize = 64;

/// Manages a cluster's findings as the agent of one epoch.
pub(crate) struct FindingsClient {
    pub(super) client: Arc<FleetClient>,
    pub(super) epoch: Epoch,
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

    /// Returns the cluster's open findings without their messages.
    pub(crate) async fn list_open(&self) -> Result<Vec<v1::Finding>, ApiError> {
        let request = v1::ReportFindingsRequest {
            write_id: Some(self.client.next_write_id()),
            epoch: self.epoch.get(),
            ask: true,
            ..v1::ReportFindingsRequest::default()
        };
        let listing = self.client.call("listing open findings", |channel| {
            let request = request.clone();
            async move { BackupClient::new(channel).report_findings(request).await }
        });
        Ok(listing.await?.standing)
    }
}
