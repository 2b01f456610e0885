//! Takes one backup of a Consul source.

use std::collections::BTreeMap;

use backup::source::{IssueDetails, SourceIssue, SourceOpenContext};
use serde::Deserialize;
use source_http::{
    KEYS, ServerClient, ServerEndpoint, ServerError, SnapshotAttemptError, SnapshotEntryRecord,
    SnapshotOrigin, SnapshotSource, TOKEN, Token, blocking, read_token,
};
use vault_format::{ArchiveError, Product, Snapshot};

use super::auth_methods::{self, AuthMethods};
use super::finding_kinds::{AUTH_METHODS, GOSSIP_KEY};
use super::keys::{ConsulKeyFile, describe_object, path_of, record_of};
use super::{ConsulConfig, snapshot};

pub(super) const NO_GOSSIP_KEY: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &GOSSIP_KEY,
    "the snapshot is intact, but the agent cannot read the gossip encryption keys",
    Some("cannot read the gossip encryption keys"),
));

pub(super) const OMITS_AUTH_METHODS: SourceIssue =
    SourceIssue::of_source(&IssueDetails::of_source(
        &AUTH_METHODS,
        "Consul's snapshots omit ACL auth methods; the backup stores them separately, and only \
     strongroom restores them",
        None,
    ));

pub(super) async fn take(
    name: &str,
    config: &ConsulConfig,
    opening: &SourceOpenContext<'_>,
) -> Result<SnapshotSource, SnapshotAttemptError> {
    let token = config.token_file.as_deref().map(read_token).transpose()?;
    let endpoint = config.tls.apply_to(ServerEndpoint::default())?;
    let endpoints: Vec<ServerEndpoint> =
        config.addresses.iter().map(|at| endpoint.at(at)).collect();
    let attempt = async |_| {
        let server = snapshot::connect(&endpoints).await?;
        let (directory, stall) = (opening.state_dir, config.wait_limit.stall);
        let snapshot = snapshot::take_consistent(&server, token.as_ref(), directory, stall).await?;
        Ok((snapshot, server))
    };
    let (snapshot, server) =
        config.wait_limit.adjusted_for(opening).retry(name, opening.progress, attempt).await?;
    // No failure of the following calls discards the snapshot.
    let methods = AuthMethods::fetch(&server, token.as_ref()).await;
    let gossip = gossip_keys(&server, token.as_ref()).await;
    let (read, index) = (snapshot.clone(), snapshot.archive.meta.index);
    let catalog = blocking(move || read.consul_catalog()).await?;
    let identity = snapshot::missing_acl_identity(&server, &catalog).await;
    let acl_created = identity.as_ref().ok().copied().flatten();
    let origin = SnapshotOrigin { consul: endpoints, acl_created, ..SnapshotOrigin::default() };
    let mut taken =
        items(name, origin, snapshot, gossip.as_ref().cloned().unwrap_or_default()).await?;
    if let Some(error) = methods.as_ref().err().or(identity.as_ref().err()) {
        taken.add_issue(auth_methods::UNREADABLE, error);
    }
    let methods = methods.unwrap_or_default();
    methods.add_to(&mut taken);
    if methods.is_omitted_from(&catalog, index) {
        taken.add_issue(OMITS_AUTH_METHODS, "the snapshot lacks an auth method that the API lists");
    }
    token.into_iter().for_each(|token| taken.add_key(TOKEN, token.as_bytes().to_vec().into()));
    if let Err(error) = gossip {
        taken.add_issue(NO_GOSSIP_KEY, error);
    }
    Ok(taken)
}

/// Builds the backup items from a snapshot.
pub(crate) async fn items(
    name: &str,
    origin: SnapshotOrigin,
    snapshot: Snapshot,
    gossip_keys: Vec<String>,
) -> Result<SnapshotSource, ArchiveError> {
    let mut taken = SnapshotSource::new(name, &origin, "Consul".to_owned());
    blocking(move || {
        let token = snapshot.consul(&mut |key| taken.add_record(path_of(&key), record_of(&key)))?;
        for (path, mark) in snapshot.consul_objects()? {
            if let Some(about) = describe_object(&path) {
                taken.add_record(
                    path,
                    SnapshotEntryRecord::full_restore_only(Product::Consul, about, mark),
                );
            }
        }
        let file = ConsulKeyFile {
            acl_bootstrap_token: token.map(|token| token.to_string()),
            gossip_keys,
        };
        taken.add_key(KEYS, file.bytes());
        taken.add_snapshot(snapshot);
        Ok(taken)
    })
    .await
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GossipKeyring {
    /// Each key with the number of members that have it.
    keys: Option<BTreeMap<String, u64>>,
    primary_keys: Option<BTreeMap<String, u64>>,
}

/// Fetches the gossip encryption keys. Returns an empty list if gossip is not encrypted.
async fn gossip_keys(
    server: &ServerClient,
    token: Option<&Token>,
) -> Result<Vec<String>, ServerError> {
    let request = server.request(http::Method::GET, "operator/keyring", token);
    let answer = request.query("local-only", true).send().await?;
    if answer.is_error_with("encryption not enabled") {
        return Ok(Vec::new());
    }
    let rings: Vec<GossipKeyring> = answer.json()?;
    let primary = rings.iter().flat_map(|ring| ring.primary_keys.iter().flatten());
    // Older versions do not report the primary key. Any key that all members have can replace it.
    let mut all = Vec::from_iter(rings.iter().flat_map(|ring| ring.keys.iter().flatten()));
    all.sort_by_key(|(_, members)| std::cmp::Reverse(**members));
    let mut keys = Vec::new();
    for (key, _) in primary.chain(all) {
        if !keys.contains(key) {
            keys.push(key.clone());
        }
    }
    Ok(keys)
}
