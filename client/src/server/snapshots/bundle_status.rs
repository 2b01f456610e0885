//! Waits until the coordinators know which bundles a restored fleet has.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::v1;
use proto::v1::fleet_client::FleetClient;

use crate::{Client, Result};

/// Time to wait without progress for the coordinators to report their bundles, which they do
/// shortly after the state takes effect.
const SETTLE_DEADLINE: Duration = Duration::from_secs(60);

/// Time for which the number of missing bundles must stay the same before it counts as final.
const ABSENT_STABLE: Duration = Duration::from_secs(3);

const SETTLE_PAUSE: Duration = Duration::from_millis(250);

/// Number of different bucket listings after which the bucket has been searched for the missing
/// bundles. The first may have ended, and the second begun, before they were missed.
const LISTINGS_NEEDED: usize = 3;

const NOT_SEARCHED: &str = "the coordinators have not finished searching the bucket for missing \
    bundles; run `strongroom backup list` later to see which backups are still damaged";

/// The availability of bundles after the state has been restored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RestoredBundleStatus {
    pub(super) generation: u32,
    pub(super) absent: u64,
    pub(super) in_bucket: u64,
}

impl RestoredBundleStatus {
    fn of(status: &v1::GetStatusResponse) -> Self {
        // A bundle that no coordinator has counts as missing on every node.
        let missing = status.nodes.iter().map(|node| node.missing_bundles).min().unwrap_or(0);
        Self {
            generation: status.generation,
            absent: status.absent_bundles,
            in_bucket: missing.saturating_sub(status.absent_bundles),
        }
    }
}

/// Waits until the coordinators have reported their bundles and fetched those in the bucket, as long
/// as they make progress. `expected` is the number of bundles that may stay missing.
///
/// If the snapshot and the catalog have an outdated name for an object, its bundle counts as missing
/// until a listing of the bucket finds it.
pub(super) async fn wait_for_bundles(
    client: &Client,
    expected: u64,
    keep_in_bucket: bool,
) -> Result<RestoredBundleStatus> {
    let clock = &client.env().clock;
    let (mut last, mut since) = (None, clock.elapsed_millis());
    let (mut listings, mut is_searched) = (BTreeSet::new(), false);
    loop {
        let now = RestoredBundleStatus::of(&client.brief_status(false).await?);
        if last.replace(now) != Some(now) {
            (since, is_searched) = (clock.elapsed_millis(), false);
            listings.clear();
        }
        let is_fetched = keep_in_bucket || now.in_bucket == 0;
        if now.absent > 0 && is_fetched && !is_searched {
            let listed_ms = request_listing(client).await;
            if listed_ms.is_some_and(|at| at > 0 && listings.insert(at)) {
                since = clock.elapsed_millis();
            }
            is_searched = listed_ms.is_none() || listings.len() >= LISTINGS_NEEDED;
        }
        let waited = Duration::from_millis(clock.elapsed_millis().saturating_sub(since));
        let is_final = now.absent == 0 || (is_searched && waited >= ABSENT_STABLE);
        if now.absent <= expected && is_fetched && is_final {
            return Ok(now);
        }
        if waited > SETTLE_DEADLINE {
            if !is_final {
                client.observer().warn(NOT_SEARCHED);
            }
            return Ok(now);
        }
        tokio::time::sleep(SETTLE_PAUSE).await;
    }
}

/// Makes a coordinator list its bucket, and returns the start of its latest listing, or 0 if there is
/// none. Returns `None` if it has no bucket to list, or refuses.
async fn request_listing(client: &Client) -> Option<u64> {
    let request = v1::GetBundleHomeRequest { stale: false };
    match rpc!(client, "searching the bucket", FleetClient::get_bundle_home, request).await {
        Ok(response) => response.status?.bucket_listed_ms,
        Err(error) => error.code().is_retryable().then_some(0),
    }
}
