//! Takes one backup of a Consul source.

use std::collections::BTreeMap;

use agent_archive::{Flaw, Snapshot};
use serde::Deserialize;

use super::finding_kinds::GOSSIP_KEY;
use super::keys::{KeyFile, path_of, record_of};
use super::{ConsulConfig, take};
use crate::archives::{
    Endpoint, KEYS, Miss, Origin, Server, ServerError, TOKEN, Taken, Token, blocking, read_token,
};
use crate::sources::{Details, Opening, Trouble};

pub(super) const NO_GOSSIP_KEY: Trouble = Trouble::of_source(&Details::of_source(
    &GOSSIP_KEY,
    "the snapshot is intact, but the agent cannot read the gossip encryption keys",
    Some("cannot read the gossip encryption keys"),
));

pub(super) async fn take(
    name: &str,
    config: &ConsulConfig,
    opening: &Opening<'_>,
) -> Result<Taken, Miss> {
    let token = config.token_file.as_deref().map(read_token).transpose()?;
    let endpoint = config.tls.over(Endpoint::default())?;
    let endpoints: Vec<Endpoint> = config.addresses.iter().map(|at| endpoint.at(at)).collect();
    let attempt = async |_| {
        let server = take::reach(&endpoints).await?;
        let (directory, stall) = (opening.state_dir, config.patience.stall);
        Ok((take::consistent(&server, token.as_ref(), directory, stall).await?, server))
    };
    let (snapshot, server) =
        config.patience.within(opening).until(name, opening.progress, attempt).await?;
    let gossip = gossip_keys(&server, token.as_ref()).await;
    let mut taken =
        items(name, endpoints, snapshot, gossip.as_ref().cloned().unwrap_or_default()).await?;
    token.into_iter().for_each(|token| taken.add_key(TOKEN, token.as_bytes().to_vec().into()));
    if let Err(error) = gossip {
        taken.add_trouble(NO_GOSSIP_KEY, error);
    }
    Ok(taken)
}

/// Builds the backup items from a snapshot.
pub(super) async fn items(
    name: &str,
    endpoints: Vec<Endpoint>,
    snapshot: Snapshot,
    gossip_keys: Vec<String>,
) -> Result<Taken, Flaw> {
    let origin = Origin { consul: endpoints, ..Origin::default() };
    let mut taken = Taken::new(name, &origin, "Consul".to_owned());
    blocking(move || {
        let token = snapshot.consul(&mut |key| taken.add_record(path_of(&key), record_of(&key)))?;
        let file =
            KeyFile { acl_bootstrap_token: token.map(|token| token.to_string()), gossip_keys };
        taken.add_key(KEYS, file.bytes());
        taken.add_snapshot(snapshot);
        Ok(taken)
    })
    .await
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Keyring {
    /// Each key with the number of members that have it.
    keys: Option<BTreeMap<String, u64>>,
    primary_keys: Option<BTreeMap<String, u64>>,
}

/// Fetches the gossip encryption keys. Returns an empty list if gossip is not encrypted.
async fn gossip_keys(server: &Server, token: Option<&Token>) -> Result<Vec<String>, ServerError> {
    let request = server.request(http::Method::GET, "operator/keyring", token);
    let answer = request.query("local-only", true).send().await?;
    if answer.status.is_server_error()
        && String::from_utf8_lossy(&answer.body).contains("encryption not enabled")
    {
        return Ok(Vec::new());
    }
    let rings: Vec<Keyring> = answer.json()?;
    let primary = rings.iter().flat_map(|ring| ring.primary_keys.iter().flatten());
    let mut keys = Vec::new();
    for (key, _) in primary.chain(rings.iter().flat_map(|ring| ring.keys.iter().flatten())) {
        if !keys.contains(key) {
            keys.push(key.clone());
        }
    }
    Ok(keys)
}
