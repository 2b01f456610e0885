//! Commands that rotate a cluster's encryption keys (`strongroom cluster rotate-kek`, `rotate-dek`)
//! and trust its signing key (`pin`, and `approve-lineage` after its keys were lost).
//!
//! The agent performs rotations with its next backup, so no secret key passes through the CLI.

use clap::Args;
use client::Result;
use client::clusters::RotatableKey;
use point::escape::plain;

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
    /// the cluster. Do not copy the fingerprint from the coordinators: a compromised coordinator
    /// could report a false one
    #[arg(long, value_name = "HEX")]
    pub fingerprint: String,
}

pub(super) async fn rotate(arguments: &RotateArgs, kek: bool, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let key = if kek { RotatableKey::Cluster } else { RotatableKey::Data };
    let view = client.rotate_cluster_key(&arguments.name, key).await?;
    context.screen.show(&view, |view| {
        let what = if kek { "cluster key" } else { "data key" };
        format!(
            "requested    {}: the agent switches to a new {what} with its next backup\n",
            plain(&view.cluster)
        )
    })
}

pub(super) async fn pin(arguments: &PinArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.pin_signing_key(&arguments.name, &arguments.fingerprint).await?;
    context.screen.show(&view, |view| {
        format!(
            "pinned on this machine: cluster {} signs with {}\n",
            plain(&view.cluster),
            view.fingerprint
        )
    })
}

pub(super) async fn approve(arguments: &ApproveArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.approve_lineage(&arguments.name, &arguments.fingerprint).await?;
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
