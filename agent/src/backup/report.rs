//! Reports findings about the sources to the coordinators after each backup.

use point::findings::send_batch;
use proto::fleet_client::FleetClient;
use proto::{ApiError, v1};
use proto_types::Epoch;

use super::engine::Engine;
use super::findings::{self, SourceIssueCounts};

impl Engine {
    /// Raises and clears findings if they differ from the last report.
    pub(super) async fn report(&mut self, mut troubles: SourceIssueCounts) {
        for (trouble, count) in std::mem::take(&mut self.untold) {
            troubles.entry(trouble).or_insert(count);
        }
        let now = (troubles, self.rolled_back);
        let notices = self.home.notices();
        if self.reported.as_ref() == Some(&now) && notices.is_empty() {
            return;
        }
        let sources: Vec<String> = self.config.sources.iter().map(|s| s.name.clone()).collect();
        let (mut raise, mut clear) = findings::report(&now.0, now.1, &sources);
        raise.extend(notices.iter().map(|notice| notice.finding()));
        // Findings may still be open from a report whose response was lost, or for sources that
        // were removed from the config.
        let asked = match self.reported.take() {
            Some(_) => Ok(None),
            None => self.list_open_findings().await,
        };
        let told = match asked {
            Ok(standing) => {
                clear.extend(findings::orphaned_findings(standing.unwrap_or_default(), &sources));
                self.send_findings(raise, clear).await
            }
            Err(error) => Err(error),
        };
        match told {
            Ok(()) => {
                self.home.clear_notices();
                self.reported = Some((now.0, None));
                // Report it only once. After it is cleared, only a new rollback raises it again.
                self.rolled_back = None;
            }
            // The backup is committed. The next one retries the report.
            Err(error) => {
                tracing::warn!(%error, "cannot report findings");
                self.untold = findings::seen_once(now.0);
            }
        }
    }

    /// Raises the findings about lost or replaced keys without waiting for a backup, which may be a day away.
    pub(super) async fn report_key_notices(&self) {
        let raise: Vec<_> = self.home.notices().iter().map(|notice| notice.finding()).collect();
        if raise.is_empty() {
            return;
        }
        match self.send_findings(raise, Vec::new()).await {
            Ok(()) => self.home.clear_notices(),
            Err(error) => {
                tracing::warn!(%error, "cannot report a key change; retrying with the next backup")
            }
        }
    }

    /// Raises and clears findings as the active agent.
    pub(crate) async fn send_findings(
        &self,
        raise: Vec<v1::Finding>,
        clear: Vec<v1::Finding>,
    ) -> Result<(), ApiError> {
        send_findings(&self.client, Epoch::new(self.status.epoch), raise, clear).await
    }
}

/// Raises and clears findings as the agent of `epoch`.
pub(super) async fn send_findings(
    client: &FleetClient,
    epoch: Epoch,
    raise: Vec<v1::Finding>,
    clear: Vec<v1::Finding>,
) -> Result<(), ApiError> {
    for (raise, clear) in findings::report_batches(raise, clear) {
        send_batch(client, epoch, raise, clear).await?;
    }
    Ok(())
}
