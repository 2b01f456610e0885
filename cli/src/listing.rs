//! Fetches complete lists from the coordinators, page by page, so that no response exceeds the
//! client's message size limit.

use proto::fleet_client::FleetClient as Client;
use proto::v1;
use proto::v1::acts_client::ActsClient;
use proto::v1::enrolment_client::EnrolmentClient;
use proto::v1::fleet_client::FleetClient;
use proto::v1::keys_client::KeysClient;
use proto_types::Code;

use crate::error::Result;
use crate::selector::Selector;

const STATUS: &str = "getting the fleet status";

async fn get_status(
    client: &Client,
    request: v1::GetStatusRequest,
) -> Result<v1::GetStatusResponse> {
    let asked = client
        .call(STATUS, |channel| async move { FleetClient::new(channel).get_status(request).await });
    Ok(asked.await?)
}

/// Returns the status of the fleet and its coordinators. Clusters and findings may be omitted.
pub(crate) async fn brief(client: &Client, stale: bool) -> Result<v1::GetStatusResponse> {
    get_status(client, v1::GetStatusRequest { stale, brief: true }).await
}

/// Returns the fleet status with all clusters and findings.
pub(crate) async fn status(client: &Client, stale: bool) -> Result<v1::GetStatusResponse> {
    complete_status(client, brief(client, stale).await?).await
}

/// Adds all clusters and findings to a status from [`brief`].
pub(crate) async fn complete_status(
    client: &Client,
    status: v1::GetStatusResponse,
) -> Result<v1::GetStatusResponse> {
    // Older coordinators always return the full status.
    if status.cluster_count.is_none() {
        return Ok(status);
    }
    let stale = status.read.is_some_and(|read| read.stale);
    let request = v1::ListClusterStatusesRequest { stale, ..Default::default() };
    let clusters = client.all_pages(STATUS, request, |channel, request| async move {
        FleetClient::new(channel).list_cluster_statuses(request).await
    });
    let request = v1::ListFindingsRequest { stale, ..Default::default() };
    let findings = client.all_pages(STATUS, request, |channel, request| async move {
        FleetClient::new(channel).list_findings(request).await
    });
    match futures::try_join!(clusters, findings) {
        Ok((clusters, findings)) => Ok(v1::GetStatusResponse {
            clusters: clusters.clusters,
            findings: findings.findings,
            ..status
        }),
        // An older coordinator has taken over since the first request.
        Err(error) if error.code() == Code::UnsupportedVersion => {
            get_status(client, v1::GetStatusRequest { stale, brief: false }).await
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns all clusters, ordered by ID.
pub(crate) async fn clusters(client: &Client, stale: bool) -> Result<Vec<v1::Cluster>> {
    let request = v1::ListClustersRequest { stale, ..Default::default() };
    let listed = client.all_pages("listing clusters", request, |channel, request| async move {
        FleetClient::new(channel).list_clusters(request).await
    });
    Ok(listed.await?.clusters)
}

/// Returns the clusters that match `selector`. Fails if a selector matches none.
pub(crate) async fn selected(
    client: &Client,
    selector: &Selector,
    stale: bool,
) -> Result<Vec<v1::Cluster>> {
    selector.select(clusters(client, stale).await?)
}

pub(crate) async fn holds(client: &Client, stale: bool) -> Result<Vec<v1::HeldPoint>> {
    let request = v1::ListHoldsRequest { stale, ..Default::default() };
    let listed = client.all_pages("listing holds", request, |channel, request| async move {
        ActsClient::new(channel).list_holds(request).await
    });
    Ok(listed.await?.holds)
}

pub(crate) async fn enrollments(
    client: &Client,
    stale: bool,
) -> Result<v1::ListEnrolmentsResponse> {
    let request = v1::ListEnrolmentsRequest { stale, ..Default::default() };
    let listed = client.all_pages("listing enrollments", request, |channel, request| async move {
        EnrolmentClient::new(channel).list_enrolments(request).await
    });
    Ok(listed.await?)
}

pub(crate) async fn keys(client: &Client, stale: bool) -> Result<v1::GetKeyStatusResponse> {
    let request = v1::GetKeyStatusRequest { stale, ..Default::default() };
    let what = "getting the key status";
    let listed = client.all_pages(what, request, |channel, request| async move {
        KeysClient::new(channel).get_key_status(request).await
    });
    Ok(listed.await?)
}

pub(crate) async fn authority(client: &Client) -> Result<v1::GetAuthorityResponse> {
    let request = v1::GetAuthorityRequest::default();
    let what = "getting the CA";
    let listed = client.all_pages(what, request, |channel, request| async move {
        EnrolmentClient::new(channel).get_authority(request).await
    });
    Ok(listed.await?)
}
