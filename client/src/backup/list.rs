//! Lists backups.

use std::collections::BTreeSet;

use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use serde::Serialize;

use super::BackupView;
use crate::selector::Selector;
use crate::{Client, Result};

/// A coordinator rejects a selector with more terms.
const SERVER_TERMS_MAX: usize = 64;

/// Options for [`Client::list_backups`]. The default lists all backups of all clusters.
#[derive(Debug, Clone, Default)]
pub struct ListOptions {
    /// Only the backups of this cluster.
    pub cluster: Option<String>,
    /// Only the backups of clusters with these labels.
    pub selector: Selector,
    /// Maximum number of backups.
    pub limit: Option<u64>,
    /// Reads from any one coordinator, without a quorum. The result may be out of date.
    pub stale: bool,
}

/// The result of [`Client::list_backups`].
#[derive(Debug, Serialize)]
pub struct BackupList {
    /// Newest first.
    pub backups: Vec<BackupView>,
    /// The selected clusters that can no longer commit backups.
    pub revoked_clusters: Vec<String>,
}

impl Client {
    /// Lists backups, newest first. Fails if a selector matches no cluster.
    #[proto::boxed]
    pub async fn list_backups(&self, options: &ListOptions) -> Result<BackupList> {
        let ListOptions { cluster, selector, limit, stale } = options;
        let request = v1::ListPointsRequest {
            cluster_name: cluster.clone().unwrap_or_default(),
            stale: *stale,
            selector: selector.terms().iter().take(SERVER_TERMS_MAX).cloned().collect(),
            ..Default::default()
        };
        let names: Option<BTreeSet<String>> = match selector.is_empty() {
            true => None,
            false => Some(
                self.select_clusters(selector, *stale)
                    .await?
                    .into_iter()
                    .map(|cluster| cluster.name)
                    .collect(),
            ),
        };
        let listed =
            fetch_listing(self, request, names.as_ref(), limit.unwrap_or(u64::MAX)).await?;
        let backups = listed.backups.iter().map(BackupView::from).collect();
        Ok(BackupList { backups, revoked_clusters: listed.revoked })
    }
}

struct BackupListing {
    backups: Vec<v1::Point>,
    /// Revoked clusters, which can no longer commit backups.
    revoked: Vec<String>,
}

/// Returns all backups of `cluster`, newest first.
pub(crate) async fn backups(client: &Client, cluster: &str) -> Result<Vec<v1::Point>> {
    let request = v1::ListPointsRequest { cluster_name: cluster.to_owned(), ..Default::default() };
    Ok(fetch_listing(client, request, None, u64::MAX).await?.backups)
}

/// Lists backups and revoked clusters. `names` are the clusters that the selector matches, and are
/// needed because the request has room for only [`SERVER_TERMS_MAX`] of its terms.
async fn fetch_listing(
    client: &Client,
    mut request: v1::ListPointsRequest,
    names: Option<&BTreeSet<String>>,
    limit: u64,
) -> Result<BackupListing> {
    let is_selected = |name: &String| names.is_none_or(|names| names.contains(name));
    let mut left = limit;
    let mut listed = BackupListing { backups: Vec::new(), revoked: Vec::new() };
    request.page_size = limit;
    while left > 0 {
        let mut page =
            rpc!(client, "listing backups", CatalogClient::list_points, request.clone()).await?;
        page.points.retain(|backup| is_selected(&backup.cluster_name));
        page.points.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        left -= page.points.len() as u64;
        listed.backups.extend(page.points);
        listed.revoked = page.revoked_clusters.into_iter().filter(is_selected).collect();
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
        // Request full pages if rows may be filtered out here.
        request.page_size = if names.is_some() { 0 } else { left };
    }
    Ok(listed)
}
