//! Shows and confirms the review of access that is due after the coordinators have lost changes.

use backup::text::escape::plain;
use coordinator_core::finding_kinds::ACCESS_UNREVIEWED;
use proto::v1;
use proto::v1::access_client::AccessClient;
use proto::v1::fleet_client::FleetClient;
use proto_types::Code;
use serde::Serialize;

use super::agents::ClusterStatus;
use crate::access::users::UserView;
use crate::{Client, Error, Result};

/// The users and clusters that an admin must review together with the grants.
#[derive(Debug, Serialize)]
pub struct AccessReviewView {
    /// Why revocations may have been undone.
    pub reason: String,
    /// The enrolled and invited users who are not revoked. `None` if the caller may not list them.
    pub users: Option<Vec<UserView>>,
    /// The clusters that are not revoked.
    pub clusters: Vec<String>,
}

impl Client {
    async fn review_reason(&self) -> Result<Option<String>> {
        let request = v1::ListAccessRequest { users_only: true, ..Default::default() };
        let listed = rpc!(self, "listing access", AccessClient::list_access, request).await?;
        Ok(Some(listed.review_reason).filter(|reason| !reason.is_empty()))
    }

    /// Fails while a review is due. The coordinators enforce this too, but only for actual changes.
    pub(super) async fn require_reviewed(&self) -> Result<()> {
        let Some(reason) = self.review_reason().await? else { return Ok(()) };
        let message = format!(
            "cannot add access or pass on keys until an admin has reviewed access: {}",
            plain(&reason)
        );
        Err(Error::new(Code::PermissionDenied, message).with_remedy(ACCESS_UNREVIEWED.remedy))
    }

    /// Returns the review that is due, if any.
    pub(super) async fn access_review(
        &self,
        clusters: &[ClusterStatus],
    ) -> Result<Option<AccessReviewView>> {
        let Some(reason) = self.review_reason().await? else { return Ok(None) };
        let users = match self.list_users(false).await {
            Err(error) if error.code() == Code::PermissionDenied => None,
            users => Some(users?.into_iter().filter(|user| user.state != "revoked").collect()),
        };
        let active = clusters.iter().filter(|cluster| !cluster.is_revoked);
        let clusters = active.map(|cluster| cluster.leaf.name.clone()).collect();
        Ok(Some(AccessReviewView { reason, users, clusters }))
    }

    /// Records that the calling admin has reviewed the result of [`Self::list_access`], which allows
    /// new grants again.
    #[proto::boxed]
    pub async fn confirm_access_review(&self) -> Result<()> {
        let request = v1::ClearFindingRequest {
            write_id: Some(self.next_write_id()),
            kind: ACCESS_UNREVIEWED.name.to_owned(),
            access_reviewed: true,
            ..Default::default()
        };
        rpc!(self, "confirming the review", FleetClient::clear_finding, request).await?;
        Ok(())
    }
}
