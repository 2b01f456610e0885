//! Warns that a revocation or rotation has not reached the fleet record.

use backup::text::escape::plain;
use coordinator_core::finding_kinds::{FLEET_RECORD_OUTDATED, FLEET_SUPERSEDED};
use proto::v1;
use proto::v1::fleet_client::FleetClient;

use crate::Client;

impl Client {
    /// Warns if a recovery from the bucket would undo the change that was just made. The coordinators
    /// raise these findings before they acknowledge the change.
    pub(crate) async fn warn_if_unrecorded(&self) {
        for (kind, consequence) in [
            (FLEET_SUPERSEDED.name, "the fleet that has replaced these coordinators lacks it"),
            (FLEET_RECORD_OUTDATED.name, "a recovery from the bucket would undo it"),
        ] {
            let request = v1::ListFindingsRequest { kind: kind.to_owned(), ..Default::default() };
            // Users can revoke themselves.
            let listing = rpc!(self, "listing findings", FleetClient::list_findings, request);
            let Ok(listed) = listing.await else { return };
            if let Some(finding) = listed.findings.iter().find(|finding| finding.kind == kind) {
                return self.observer().warn(&format!(
                    "the change is in effect, but {consequence}: {}. See `strongroom explain {kind}`",
                    plain(&finding.message)
                ));
            }
        }
    }
}
