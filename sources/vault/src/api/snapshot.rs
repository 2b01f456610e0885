//! Takes and verifies a snapshot from Vault's leader. Vault does not check that it is still the
//! leader, and returns 200 even if the snapshot then fails, so this module checks both.

use std::path::Path;
use std::time::Duration;

use http::Method;
use source_http::{SnapshotAttemptError, Token, blocking};
use vault_format::{Product, Snapshot};

use super::{ActiveVaultNode, Canary, SNAPSHOT};

/// Takes an intact snapshot from a node that was the leader for the whole download, within one
/// term.
///
/// If `writes` is set and the token allows it, two quorum writes confirm this: one before the
/// snapshot, which the snapshot must contain, and one after it.
pub(crate) async fn take_verified(
    active: &ActiveVaultNode,
    token: &Token,
    directory: &Path,
    stall: Duration,
    writes: bool,
) -> Result<Snapshot, SnapshotAttemptError> {
    let server = &active.server;
    let canary = match writes {
        true => Canary::write(server, token).await?,
        false => None,
    };
    let download =
        server.request(Method::GET, SNAPSHOT, Some(token)).download(directory, stall).await;
    // A leader that was paused briefly keeps claiming leadership, but cannot commit a write.
    let has_majority = match &canary {
        Some(canary) => canary.remove(download.is_ok()).await,
        None => true,
    };
    let (_, bytes) = download.map_err(SnapshotAttemptError::of_download)?;
    let is_leader = active.is_still_leader().await.map_err(SnapshotAttemptError::of_download)?;
    if !is_leader || !has_majority {
        let problem = match is_leader {
            true => "did not confirm its leadership with a write after the snapshot",
            false => "lost leadership during the snapshot",
        };
        return Err(SnapshotAttemptError::Discarded(format!("{} {problem}", server.address())));
    }
    let mut sought = canary.map(|canary| canary.name);
    let (snapshot, lacking) = blocking(move || {
        let snapshot = Snapshot::check_with(bytes, &mut |key| {
            sought.take_if(|name| key.ends_with(name.as_str()));
        });
        (snapshot, sought)
    })
    .await;
    let snapshot = snapshot?;
    snapshot.require_exact(Product::Vault)?;
    match lacking {
        Some(_) => Err(SnapshotAttemptError::Discarded(
            "a write that Vault acknowledged earlier is missing from the snapshot".to_owned(),
        )),
        None => Ok(snapshot),
    }
}
