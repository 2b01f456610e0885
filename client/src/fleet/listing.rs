//! Fetches complete lists from the coordinators, page by page, so that no response exceeds the
//! client's message size limit.
//!
//! With `stale`, any coordinator may respond from its local state, even without a quorum.

use proto::fleet_client::FleetClient as Connection;
use proto::v1;
use proto::v1::acts_client::ActsClient;
use proto::v1::enrolment_client::EnrolmentClient;
use proto::v1::fleet_client::FleetClient;
use proto::v1::keys_client::KeysClient;
use proto_types::Code;

use crate::selector::Selector;
use crate::{Client, Error, Result};

const STATUS: &str = "getting the fleet status";

/// Like [`Client::brief_status`], for a connection without a user config.
#[proto::boxed]
pub async fn brief_status(client: &Connection, stale: bool) -> Result<v1::GetStatusResponse> {
    let request = v1::GetStatusRequest { stale, brief: true };
    rpc!(client, STATUS, FleetClient::get_status, request).await
}

/// Like [`Client::full_status`], for a connection without a user config.
#[proto::boxed]
pub async fn full_status(client: &Connection, stale: bool) -> Result<v1::GetStatusResponse> {
    complete_status(client, brief_status(client, stale).await?).await
}

/// Adds all clusters and findings to a status from [`brief_status`].
async fn complete_status(
    client: &Connection,
    status: v1::GetStatusResponse,
) -> Result<v1::GetStatusResponse> {
    let stale = status.read.is_some_and(|read| read.stale);
    let request = v1::ListClusterStatusesRequest { stale, ..Default::default() };
    let clusters = rpc_pages!(client, STATUS, FleetClient::list_cluster_statuses, request);
    let request = v1::ListFindingsRequest { stale, ..Default::default() };
    let findings = rpc_pages!(client, STATUS, FleetClient::list_findings, request);
    let (clusters, findings) = futures::try_join!(clusters, findings)?;
    // A cluster without a verdict has no problems to list, so it would look protected.
    if clusters.clusters.iter().any(|row| row.verdict.is_none()) {
        let message = "the coordinators are too old to report whether clusters are protected";
        return Err(Error::new(Code::LevelTooLow, message));
    }
    Ok(v1::GetStatusResponse { clusters: clusters.clusters, findings: findings.findings, ..status })
}

impl Client {
    /// Returns the status of the fleet and its coordinators. Clusters and findings may be omitted.
    #[proto::boxed]
    pub async fn brief_status(&self, stale: bool) -> Result<v1::GetStatusResponse> {
        brief_status(self, stale).await
    }

    /// Returns the fleet status with all clusters and findings.
    #[proto::boxed]
    pub async fn full_status(&self, stale: bool) -> Result<v1::GetStatusResponse> {
        self.complete_status(self.brief_status(stale).await?).await
    }

    /// Adds all clusters and findings to a status from [`Client::brief_status`].
    #[proto::boxed]
    pub async fn complete_status(
        &self,
        status: v1::GetStatusResponse,
    ) -> Result<v1::GetStatusResponse> {
        complete_status(self, status).await
    }

    /// Returns all clusters, ordered by ID.
    #[proto::boxed]
    pub async fn clusters(&self, stale: bool) -> Result<Vec<v1::Cluster>> {
        let request = v1::ListClustersRequest { stale, ..Default::default() };
        Ok(rpc_pages!(self, "listing clusters", FleetClient::list_clusters, request)
            .await?
            .clusters)
    }

    /// Returns the clusters that match `selector`. Fails if a selector matches none.
    #[proto::boxed]
    pub async fn select_clusters(
        &self,
        selector: &Selector,
        stale: bool,
    ) -> Result<Vec<v1::Cluster>> {
        selector.select(self.clusters(stale).await?)
    }

    /// Returns all backups that are on hold.
    #[proto::boxed]
    pub async fn holds(&self, stale: bool) -> Result<Vec<v1::HeldPoint>> {
        let request = v1::ListHoldsRequest { stale, ..Default::default() };
        Ok(rpc_pages!(self, "listing holds", ActsClient::list_holds, request).await?.holds)
    }

    /// Returns the enrolled agents and users, the open tokens and the pending enrollments.
    #[proto::boxed]
    pub async fn enrollments(&self, stale: bool) -> Result<v1::ListEnrolmentsResponse> {
        let request = v1::ListEnrolmentsRequest { stale, ..Default::default() };
        rpc_pages!(self, "listing enrollments", EnrolmentClient::list_enrolments, request).await
    }

    /// Returns the state of the recovery key and of each cluster's keys.
    #[proto::boxed]
    pub async fn key_status(&self, stale: bool) -> Result<v1::GetKeyStatusResponse> {
        let request = v1::GetKeyStatusRequest { stale, ..Default::default() };
        rpc_pages!(self, "getting the key status", KeysClient::get_key_status, request).await
    }

    /// Returns the fleet's CA and the progress of its rotation.
    #[proto::boxed]
    pub async fn authority(&self) -> Result<v1::GetAuthorityResponse> {
        let request = v1::GetAuthorityRequest::default();
        rpc_pages!(self, "getting the CA", EnrolmentClient::get_authority, request).await
    }
}
