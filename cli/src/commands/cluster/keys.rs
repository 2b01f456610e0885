//! Commands that rotate a cluster's encryption keys (`strongroom cluster rotate-kek`, `rotate-dek`)
//! and trust its signing key (`pin`, and `approve-lineage` after its keys were lost).
//!
//! The agent performs rotations with its next backup, so no secret key passes through the CLI.

use std::path::PathBuf;
use std::time::Duration;

use backup::text::escape::plain;
use clap::Args;
use client::access::AccessKeys;
use client::fleet::clusters::{ApprovedView, RotatableKey};
use client::fleet::tasks::TaskRequest;
use client::name_list::first_names;
use client::restore::agent_reinstall::DEFAULT_AGENT;
use client::selector::Selector;
use client::server::agent_pod::signing_key_fingerprint;
use client::{Client, Error, Result};
use proto::v1::TaskKind;
use serde::Serialize;
use source_kubernetes::KubeConnection;

use crate::context::Context;
use crate::terminal::identity::IdentityArgs;
use crate::terminal::prompt;

/// How long an approval waits for the agent to share its keys, and to start a backup.
const AGENT_TIMEOUT_MS: u64 = 120_000;

// The flags that select the cluster in which an agent runs.
#[derive(Debug, Args)]
#[group(skip)]
pub(super) struct KubeconfigArgs {
    /// Kubeconfig of the agent's cluster [default: $KUBECONFIG or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context of that cluster [default: the current context]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
}

impl KubeconfigArgs {
    pub(super) const fn is_given(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some()
    }

    pub(super) fn connection(&self) -> KubeConnection {
        let variable = || std::env::var_os("KUBECONFIG").filter(|it| !it.is_empty());
        let kubeconfig = self.kubeconfig.clone().or_else(|| variable().map(PathBuf::from));
        KubeConnection { kubeconfig, context: self.context.clone() }
    }
}

// The flags that supply the fingerprint of an agent's signing key.
#[derive(Debug, Args)]
#[group(skip)]
struct FingerprintArgs {
    /// Fingerprint of the signing key, from `strongroom agent enroll` or `strongroom agent keys` on
    /// the agent's host. Do not copy it from the coordinators: a compromised coordinator could
    /// report a false one [default: read from the Secret of the agent's pod]
    #[arg(long, value_name = "HEX", conflicts_with_all = ["agent", "kubeconfig", "context"])]
    fingerprint: Option<String>,
    /// The agent's Deployment [default: strongroom-agent/strongroom-agent]
    #[arg(long, value_name = "NAMESPACE/NAME")]
    agent: Option<String>,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

impl FingerprintArgs {
    async fn read(&self, cluster: &str, context: &Context) -> Result<String> {
        if let Some(fingerprint) = &self.fingerprint {
            return Ok(fingerprint.clone());
        }
        let (connection, agent) =
            (self.kubeconfig.connection(), self.agent.as_deref().unwrap_or(DEFAULT_AGENT));
        match signing_key_fingerprint(&context.session, cluster, &connection, agent).await {
            Ok(fingerprint) => Ok(fingerprint.to_string()),
            Err(error) if error.cli_remedy().is_some() => Err(error),
            Err(error) => Err(error.with_remedy("for an agent on a host, pass --fingerprint")),
        }
    }
}

/// Arguments of `cluster rotate-kek` and `cluster rotate-dek`.
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Name of the cluster
    #[arg(value_name = "CLUSTER")]
    pub name: String,
}

/// Arguments of `cluster approve-lineage`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Approve the key of the agent's pod in the current kubeconfig context
  strongroom cluster approve-lineage harbour

  # Approve the key that `strongroom agent keys` prints on the agent's host
  strongroom cluster approve-lineage harbour --fingerprint FINGERPRINT")]
pub struct ApproveArgs {
    /// Name of the cluster
    #[arg(value_name = "CLUSTER")]
    pub name: String,
    #[command(flatten)]
    key: FingerprintArgs,
    #[command(flatten)]
    identity: IdentityArgs,
}

/// Arguments of `cluster pin`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Pin the key of the agent's pod in the current kubeconfig context
  strongroom cluster pin harbour

  # Pin the key that `strongroom agent keys` prints on the agent's host
  strongroom cluster pin harbour --fingerprint FINGERPRINT")]
pub struct PinArgs {
    /// Name of the cluster
    #[arg(value_name = "CLUSTER")]
    pub name: String,
    #[command(flatten)]
    key: FingerprintArgs,
}

#[derive(Serialize)]
struct ApprovalView {
    #[serde(flatten)]
    key: ApprovedView,
    /// The users whose grants now include the new key.
    renewed_grants: Vec<String>,
    /// The first complete backup with the new key.
    #[serde(rename = "point")]
    backup: Option<String>,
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
    let fingerprint = arguments.key.read(&arguments.name, context).await?;
    let view = client.pin_signing_key(&arguments.name, &fingerprint).await?;
    context.screen.show(&view, |view| {
        format!(
            "pinned on this machine: cluster {} signs with {}\n",
            plain(&view.cluster),
            view.fingerprint
        )
    })
}

pub(super) async fn approve(arguments: &ApproveArgs, context: &Context) -> Result<()> {
    let (client, cluster) = (context.connect()?, arguments.name.as_str());
    let fingerprint = arguments.key.read(cluster, context).await?;
    let key = client.approve_lineage(cluster, &fingerprint).await?;
    // The key is approved even if a later step fails.
    let warn = |what: &str, error: &Error| {
        let remedy = error.cli_remedy().map(|remedy| format!("; {remedy}")).unwrap_or_default();
        context.screen.warn(&format!("{what}: {}{remedy}", error.cli_message()));
    };
    let renewed = Box::pin(renew_grants(&client, cluster, context)).await;
    let renewed =
        renewed.inspect_err(|it| warn("personal keys cannot decrypt new backups yet", it));
    let backup = if key.approved { back_up(&client, cluster).await } else { Ok(None) };
    let backup = backup.inspect_err(|it| warn("the new key has no complete backup yet", it));
    let view = ApprovalView {
        key,
        renewed_grants: renewed.unwrap_or_default(),
        backup: backup.unwrap_or_default(),
    };
    context.screen.show(&view, |view| {
        let what = if view.key.approved { "approved" } else { "already approved" };
        let (cluster, fingerprint) = (plain(&view.key.cluster), &view.key.fingerprint);
        let mut text = format!("{what}: cluster {cluster} signs with {fingerprint}\n");
        if !view.renewed_grants.is_empty() {
            text += &format!("renewed the grants of {}\n", first_names(&view.renewed_grants));
        }
        text.extend(view.backup.iter().map(|backup| format!("{backup} is complete\n")));
        text
    })
}

/// Returns the users whose grants were renewed.
async fn renew_grants(client: &Client, cluster: &str, context: &Context) -> Result<Vec<String>> {
    let keys = || {
        let personal = context.session.personal_key(prompt::passphrase)?;
        Ok(AccessKeys { personal, recovery: None })
    };
    let view = client.renew_grants(cluster, keys, Duration::from_millis(AGENT_TIMEOUT_MS)).await?;
    for pending in view.pending.iter().flatten() {
        let state = pending.state.describe();
        context.screen.warn(&format!("the grants are signed, but not in effect yet: {state}"));
    }
    Ok(view.granted.into_keys().collect())
}

/// Takes a backup, because those from before the approval stay incomplete.
async fn back_up(client: &Client, cluster: &str) -> Result<Option<String>> {
    let request = TaskRequest {
        kind: TaskKind::Backup,
        clusters: vec![cluster.to_owned()],
        selector: Selector::default(),
        ttl_ms: Some(AGENT_TIMEOUT_MS),
        sequence: None,
    };
    let task = client.wait_for_task(client.create_task(&request).await?).await?;
    task.require_success()?;
    Ok(task.runs.into_iter().find_map(|run| run.point))
}
