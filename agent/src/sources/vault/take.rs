//! One snapshot of Vault's leader. Vault does not look whether it still leads, and answers 200 whatever follows: both
//! are found out here.

use std::path::Path;
use std::time::Duration;

use agent_archive::{Product, Snapshot};
use http::Method;

use super::api::{Active, Canary, SNAPSHOT};
use crate::archives::{Miss, Token, blocking};

/// A snapshot that is whole, of a node that led in one term of office from before its first byte until after its last.
/// With `writes`, and a token that may, a majority confirms both: by a write before it, which it has, and one after.
pub(super) async fn attested(
    active: &Active,
    token: &Token,
    directory: &Path,
    stall: Duration,
    writes: bool,
) -> Result<Snapshot, Miss> {
    let server = &active.server;
    let canary = match writes {
        true => Canary::write(server, token).await?,
        false => None,
    };
    let download =
        server.request(Method::GET, SNAPSHOT, Some(token)).download(directory, stall).await;
    // One that was paused says for a moment longer that it leads, and gets no write through.
    let has_majority = match &canary {
        Some(canary) => canary.remove(download.is_ok()).await,
        None => true,
    };
    let (_, bytes) = download.map_err(Miss::of_download)?;
    if !has_majority || !active.still_leads().await.map_err(Miss::of_download)? {
        return Err(Miss::Spoilt(format!(
            "{} lost leadership during the snapshot",
            server.address()
        )));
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
        Some(_) => Err(Miss::Spoilt(
            "a write that Vault acknowledged before the snapshot is missing from it".to_owned(),
        )),
        None => Ok(snapshot),
    }
}
