//! Best-effort lookups of cluster names and backups for shell completion and error hints. They use
//! stale reads from any one coordinator.

use std::time::Duration;

use proto::fleet_client::FleetClient;
use proto::v1::catalog_client::CatalogClient;
use proto::{ApiError, v1};
use proto_types::{ClusterId, check_cluster_name};

use crate::Error;

/// Timeout for a lookup. Callers continue without the result.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the clusters, sorted by name. Invalid names are dropped, because the names end up on
/// command lines.
#[proto::boxed]
pub async fn clusters(client: &FleetClient) -> Result<Vec<v1::Cluster>, ApiError> {
    let request = v1::ListClustersRequest { stale: true, ..Default::default() };
    let answer = client.all_pages("listing the clusters", request, |channel, request| async move {
        v1::fleet_client::FleetClient::new(channel).list_clusters(request).await
    });
    let mut clusters = answer.await?.clusters;
    clusters.retain(|cluster| check_cluster_name(&cluster.name).is_ok());
    clusters.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(clusters)
}

/// Replaces each `cluster ID` in the message with the cluster's name, if it can be looked up.
#[proto::boxed]
pub async fn with_cluster_names(client: &FleetClient, error: Error) -> Error {
    let words = error.cli_message().split("cluster ").skip(1);
    let mut words = words.filter_map(|it| it.split(|c: char| !c.is_ascii_hexdigit()).next());
    if !words.any(|word| word.parse::<ClusterId>().is_ok()) {
        return error;
    }
    let known = tokio::time::timeout(LOOKUP_TIMEOUT, clusters(client)).await;
    known.into_iter().flatten().flatten().fold(error, |error, it| {
        let id = hex::encode(&it.cluster_id);
        error.replacing(&format!("cluster {id}"), &format!("cluster {}", it.name))
    })
}

/// Returns the first page of a cluster's backups, newest first.
#[proto::boxed]
pub async fn backups(client: &FleetClient, of: &str) -> Result<Vec<v1::Point>, ApiError> {
    let answer = client.call("listing the backups", |channel| async move {
        let cluster_name = of.to_owned();
        let request = v1::ListPointsRequest { cluster_name, stale: true, ..Default::default() };
        CatalogClient::new(channel).list_points(request).await
    });
    Ok(answer.await?.points)
}
