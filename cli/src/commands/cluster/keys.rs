//! `strongroom cluster rotate-kek`, `rotate-dek`, `approve-lineage` and `pin`. The agent performs
//! rotations with its next backup, so no secret key passes through the CLI.

use agent::escape::plain;
use agent::pin_store::KnownHeads;
use clap::Args;
use client::{Client, Error, Result};
use proto::v1;
use proto::v1::keys_client::KeysClient;
use proto_types::{ClusterId, Code, SigningPublicKey};
use serde::Serialize;

use crate::context::Context;

/// Arguments of `cluster rotate-kek` and `cluster rotate-dek`.
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Name of the cluster
    pub name: String,
}

/// Arguments of `cluster approve-lineage`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Approve the key that `strongroom agent keys` prints on the cluster
  strongroom cluster approve-lineage harbour --fingerprint FINGERPRINT")]
pub struct ApproveArgs {
    /// Name of the cluster
    pub name: String,
    /// Fingerprint of the new signing key, from `strongroom agent keys` on the cluster
    #[arg(long, value_name = "HEX")]
    pub fingerprint: String,
}

/// Arguments of `cluster pin`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Pin the key that `strongroom agent keys` prints on the cluster
  strongroom cluster pin harbour --fingerprint FINGERPRINT")]
pub struct PinArgs {
    /// Name of the cluster
    pub name: String,
    /// Fingerprint of the signing key, from `strongroom agent enroll` or `strongroom agent keys` on
    /// the cluster. Do not copy it from the coordinators, because that verifies nothing
    #[arg(long, value_name = "HEX")]
    pub fingerprint: String,
}

#[derive(Serialize)]
struct RotationRequestView {
    cluster: String,
    /// `kek` or `dek`.
    key: &'static str,
    /// Sequence number of the rotation request.
    order: u64,
    /// Number of rotation requests that the agent has completed.
    done: u64,
}

pub(super) async fn rotate(arguments: &RotateArgs, kek: bool, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let request = v1::OrderKeysRequest {
        write_id: Some(client.next_write_id()),
        cluster_name: arguments.name.clone(),
        kek,
        dek: !kek,
    };
    let answer = client
        .call("requesting the key rotation", |channel| {
            let request = request.clone();
            async move { KeysClient::new(channel).order_keys(request).await }
        })
        .await?;
    let orders = answer.orders.unwrap_or_default();
    let (order, done) =
        if kek { (orders.kek, orders.kek_done) } else { (orders.dek, orders.dek_done) };
    let key = if kek { "kek" } else { "dek" };
    let view = RotationRequestView { cluster: arguments.name.clone(), key, order, done };
    context.screen.show(&view, |view| {
        let what = if kek { "cluster key" } else { "data key" };
        format!(
            "requested    {}: the agent switches to a new {what} with its next backup\n",
            plain(&view.cluster)
        )
    })
}

#[derive(Serialize)]
struct ApprovedView {
    cluster: String,
    signing_key: String,
    fingerprint: String,
    /// `false` if the key was already approved.
    approved: bool,
}

/// Returns a cluster with its ID and signing key, after checking the key against the fingerprint
/// that the user passed.
async fn verify_fingerprint(
    client: &Client,
    name: &str,
    given: &str,
) -> Result<(v1::Cluster, ClusterId, SigningPublicKey)> {
    let answer = client.key_status(false).await?;
    let found = answer.clusters.into_iter().filter_map(|keys| keys.cluster);
    let cluster = found.into_iter().find(|cluster| cluster.name == name).ok_or_else(|| {
        Error::new(Code::ClusterNotFound, format!("cluster {} not found", plain(name)))
            .with_remedy("list the clusters with `strongroom cluster list`")
    })?;
    let internal = |error: proto_types::ParseIdError| {
        Error::new(Code::Internal, format!("invalid response from the coordinator: {error}"))
    };
    let key = SigningPublicKey::from_slice(&cluster.signing_key).map_err(internal)?;
    let id = ClusterId::from_slice(&cluster.cluster_id).map_err(internal)?;
    let fingerprint = key.fingerprint().to_string();
    if !fingerprint.eq_ignore_ascii_case(given.trim()) {
        return Err(Error::new(
            Code::WrongKey,
            format!(
                "the signing key of cluster {} has fingerprint {fingerprint}, which does not \
                 match --fingerprint",
                plain(&cluster.name)
            ),
        )
        .with_remedy(
            "check the output of `strongroom agent keys` on the cluster; if it differs from this \
             fingerprint, someone is impersonating the agent, so do not approve or pin the key",
        ));
    }
    Ok((cluster, id, key))
}

#[derive(Serialize)]
struct PinnedView {
    cluster: String,
    signing_key: String,
    fingerprint: String,
}

pub(super) async fn pin(arguments: &PinArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let mut heads = KnownHeads::load(&client.config().pins)?;
    let (cluster, id, key) =
        verify_fingerprint(&client, &arguments.name, &arguments.fingerprint).await?;
    heads.check_name(client.fleet(), &cluster.name, id)?;
    heads.pin_successor(client.fleet(), id, &cluster.name, key);
    heads.save()?;
    let (signing_key, fingerprint) = (key.to_string(), key.fingerprint().to_string());
    context.screen.show(&PinnedView { cluster: cluster.name, signing_key, fingerprint }, |view| {
        format!(
            "pinned on this machine: cluster {} signs with {}\n",
            plain(&view.cluster),
            view.fingerprint
        )
    })
}

pub(super) async fn approve(arguments: &ApproveArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let mut heads = KnownHeads::load(&client.config().pins)?;
    let (cluster, id, key) =
        verify_fingerprint(&client, &arguments.name, &arguments.fingerprint).await?;
    let request = v1::ApproveLineageRequest {
        write_id: Some(client.next_write_id()),
        cluster_name: cluster.name.clone(),
        signing_key: cluster.signing_key.clone(),
    };
    let answer = client
        .call("approving the signing key", |channel| {
            let request = request.clone();
            async move { KeysClient::new(channel).approve_lineage(request).await }
        })
        .await?;
    heads.pin_successor(client.fleet(), id, &cluster.name, key);
    heads.save()?;
    let view = ApprovedView {
        cluster: cluster.name,
        signing_key: key.to_string(),
        fingerprint: key.fingerprint().to_string(),
        approved: answer.approved,
    };
    context.screen.show(&view, |view| {
        let what = if view.approved { "approved" } else { "already approved" };
        format!(
            "{what}: cluster {} signs with {}\n\
             Backups can be complete again, starting with the next one.\n",
            plain(&view.cluster),
            view.fingerprint
        )
    })
}
