//! Cluster enrollment commands: `strongroom cluster enroll`, `revoke`, `pending`, `approve`
//! and `reject`.

use std::path::PathBuf;

use backup::text::escape::plain;
use clap::Args;
use client::access::tokens::issuer::{EnrollTokenIssuer, EnrollTokenSpec, TokenView};
use client::backup::BackupKey;
use client::keyring::recovery::LoadedRecoveryKey;
use client::restore::agent_reinstall::{self, AgentInstaller, AgentKeysView, AgentTarget};
use client::{Error, Result, datetime};
use proto_types::{Code, KeyFingerprint, LogTime};

use super::keys::KubeconfigArgs;
use super::{enroll_file, label};
use crate::commands::users::access;
use crate::context::Context;
use crate::output::TextTable;
use crate::process::systemd::ServerUnit;
use crate::terminal::share_entry::ShareArgs;

/// Arguments of `cluster enroll`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Create an enrollment token for a cluster
  strongroom cluster enroll harbour --label env=prod

  # Print only the token, for use in a script
  strongroom cluster enroll harbour --quiet

  # Create a token for a replacement agent
  strongroom cluster enroll harbour --again

  # Also restore the keys of an agent whose namespace was deleted
  strongroom cluster enroll harbour --again --shares

  # Create tokens for a list of clusters
  strongroom cluster enroll --file clusters.yaml --out tokens")]
pub struct EnrollArgs {
    /// Name of the cluster: lowercase letters, digits and hyphens
    #[arg(value_name = "CLUSTER", required_unless_present = "file")]
    pub name: Option<String>,
    /// Create tokens for all unregistered clusters in this YAML file, which has a `clusters:` list
    /// with `name:` and `labels:`
    #[arg(long, value_name = "FILE", conflicts_with_all = ["name", "labels", "again"])]
    pub file: Option<PathBuf>,
    /// With --file, write each token to NAME.token in this directory. Existing tokens that are
    /// still valid are kept
    #[arg(long, value_name = "DIR", requires = "file", conflicts_with = "name")]
    pub out: Option<PathBuf>,
    /// Label to set on the cluster. Retention policies select clusters by label. Separate several with commas, or repeat the flag
    #[arg(long = "label", value_name = "KEY=VALUE", conflicts_with = "again")]
    pub labels: Vec<String>,
    /// Re-enroll a registered cluster. It keeps its ID and backups. The previous agent's
    /// certificate is revoked when the token is used. An agent that has lost its keys creates new
    /// ones, unless you pass the shares or --kek
    #[arg(long)]
    pub again: bool,
    /// Lifetime of the token, such as 90s, 2h or 7d
    #[arg(long, value_name = "TIME", default_value = "2h", value_parser = datetime::parse_duration_ms)]
    pub expires: u64,
    /// The fleet's public recovery key. Enrollment fails if the coordinators report a different
    /// public key [default: recovery.pub in --user-dir]
    #[arg(long, value_name = "FILE", conflicts_with = "recovery_key")]
    pub recovery_pub: Option<PathBuf>,
    /// Recovery key, if you saved it as a single file. With --again, it takes the place of the shares
    #[arg(long, value_name = "FILE")]
    pub recovery_key: Option<PathBuf>,
    /// Print only the token, regardless of --output
    #[arg(short, long, conflicts_with = "file")]
    pub quiet: bool,
    #[command(
        flatten,
        next_help_heading = "Restoring the keys of an agent in a pod, with --again"
    )]
    old_keys: OldKeysArgs,
}

// The flags that write a cluster's keys to the Secret of its agent.
#[derive(Debug, Args)]
#[group(skip)]
struct OldKeysArgs {
    /// The cluster key, instead of the shares
    #[arg(long, value_name = "FILE", conflicts_with_all = ["share", "shares", "identity"])]
    kek: Option<PathBuf>,
    #[command(flatten)]
    shares: ShareArgs,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    /// Allow a rebuilt cluster. NAME is its cluster name in the kubeconfig
    #[arg(long, value_name = "NAME")]
    into_cluster: Option<String>,
    /// Require this fingerprint of the cluster's signing key. Needed with the shares if the key is
    /// neither pinned nor in a grant
    #[arg(long, value_name = "HEX")]
    fingerprint: Option<KeyFingerprint>,
}

impl OldKeysArgs {
    /// Reads the key that the flags pass, or returns `recovery`.
    fn read(
        &self,
        again: bool,
        recovery: Option<LoadedRecoveryKey>,
        context: &Context,
    ) -> Result<Option<BackupKey>> {
        if !again && (self.kek.is_some() || self.shares.are_given() || recovery.is_some()) {
            return Err(Error::usage("a new cluster has no keys to restore")
                .with_remedy("pass --again, or omit the key"));
        }
        if let Some(path) = &self.kek {
            return BackupKey::from_cluster_key_file(path).map(Some);
        }
        let key = self.shares.load_key(None, &context.session)?.or(recovery).map(BackupKey::from);
        let has_target = self.into_cluster.is_some() || self.kubeconfig.is_given();
        if key.is_none() && (has_target || self.fingerprint.is_some()) {
            return Err(Error::usage(
                "--kubeconfig, --context, --into-cluster and --fingerprint are for restoring the \
                 agent's keys, but no key is given",
            )
            .with_remedy("pass the shares or --kek, or omit these flags"));
        }
        Ok(key)
    }
}

/// Arguments of `cluster revoke` and `cluster delete`.
#[derive(Debug, Args)]
pub struct RevokeArgs {
    /// Name of the cluster
    #[arg(value_name = "CLUSTER")]
    pub name: String,
}

/// Arguments of `cluster pending`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # List the agents that are waiting for approval
  strongroom cluster pending

  # Include rejected agents
  strongroom cluster pending --all")]
pub struct PendingArgs {
    /// Include rejected agents
    #[arg(long)]
    pub all: bool,
}

/// Arguments of `cluster approve` and `cluster reject`.
#[derive(Debug, Args)]
pub struct DecideArgs {
    /// Name or ID of the cluster, from `strongroom cluster pending`
    pub cluster: String,
}

pub(super) async fn enroll(arguments: EnrollArgs, context: &Context) -> Result<()> {
    let (recovery_key, recovery_pub) =
        (arguments.recovery_key.as_deref(), arguments.recovery_pub.as_deref());
    let private = recovery_key.map(LoadedRecoveryKey::from_file).transpose()?;
    let pinned = recovery_key.zip(private.as_ref().map(|key| key.secret().public()));
    let key = arguments.old_keys.read(arguments.again, private, context)?;
    if let Some(file) = &arguments.file {
        let out = arguments.out.as_deref();
        return enroll_file::enroll(file, out, arguments.expires, recovery_pub, context).await;
    }
    let labels = label::from_flags(&arguments.labels, &context.screen)?;
    let cluster = arguments.name.unwrap_or_default();
    let OldKeysArgs { kubeconfig, into_cluster, fingerprint, .. } = arguments.old_keys;
    let target =
        AgentTarget { connection: kubeconfig.connection(), into_cluster, signer: fingerprint };
    // A new token replaces an unused one, so it is created last.
    let keys = match &key {
        Some(key) => Some(restore_keys(&cluster, key, &target, context).await?),
        None => None,
    };
    let maker = match pinned {
        Some(_) => EnrollTokenIssuer::new(context.connect()?, pinned).await?,
        None => EnrollTokenIssuer::connect(&context.session, recovery_pub).await?,
    };
    let wanted = EnrollTokenSpec {
        cluster,
        labels,
        again: arguments.again,
        count: 1,
        ttl_ms: arguments.expires,
        ..EnrollTokenSpec::default()
    };
    let view = maker.issue(&wanted).await.map_err(|error| match error.code() {
        Code::AlreadyExists if !wanted.again => error.with_remedy(
            "choose a different name, or pass --again as an admin to enroll a new agent for the \
                 existing cluster",
        ),
        _ => error,
    })?;
    if let Some(keys) = &keys {
        agent_reinstall::write_agent_token(&keys.release, &target, &view.token).await?;
    }
    if !wanted.again {
        access::note_sync(&wanted.labels.clone().into_iter().collect(), context).await;
    }
    if arguments.quiet {
        return context.screen.line(&view.token);
    }
    let instructions = match &keys {
        Some(keys) if !context.screen.is_json() => reinstall_instructions(&view, keys, &target)?,
        _ if wanted.again => install_instructions(&view, true) + &lost_keys_hint(&view),
        _ => install_instructions(&view, false),
    };
    context.screen.show(&view, |view| {
        format!(
            "Created a one-time token for the agent of {}. It expires at {}.\n\n\
             {instructions}\
             Anyone with the token can enroll as this agent, so send it over a secure channel.\n\
             It is not shown again.\n",
            view.cluster, view.expires,
        )
    })
}

async fn restore_keys(
    cluster: &str,
    key: &BackupKey,
    target: &AgentTarget,
    context: &Context,
) -> Result<AgentKeysView> {
    let client = context.connect()?;
    let keys = Box::pin(client.restore_agent_keys(cluster, key, target)).await?;
    let (release, fleet) = (&keys.release, context.fleet_args());
    if keys.is_restored {
        let (namespace, name) = (&release.namespace, &release.name);
        context.screen.note(&format!("restored the keys to Secret {namespace}/{name}-key"));
    } else {
        context.screen.warn(&format!(
            "the agent keeps the new keys that it has already created; a signer approves them \
             with `{}`",
            agent_reinstall::approve_command(cluster, release, &target.connection, &fleet)
        ));
    }
    Ok(keys)
}

/// Explains how to install an agent as it was installed before.
fn reinstall_instructions(
    token: &TokenView,
    keys: &AgentKeysView,
    target: &AgentTarget,
) -> Result<String> {
    let needs_manifests = matches!(keys.release.installer, AgentInstaller::Manifests { .. });
    let command =
        agent_reinstall::install_command(&keys.release, &target.connection, &token.token)?;
    Ok(crate::views::restore::agent_next_step(needs_manifests, &command) + "\n\n")
}

fn lost_keys_hint(token: &TokenView) -> String {
    format!(
        "If the Helm release is gone, add its values to the command.\n\
         An agent that has lost its keys creates new ones, which a signer then approves with \
         `strongroom cluster approve-lineage {}`.\n\
         To restore the keys and the values of an agent in a pod instead, repeat this command with \
         --shares.\n\n",
        token.cluster
    )
}

/// Explains how to use an agent's token with Helm and on a host.
pub(crate) fn install_instructions(token: &TokenView, again: bool) -> String {
    // When a cluster enrolls again, its Helm release may or may not exist.
    let verb = if again { "upgrade --install --reuse-values" } else { "install" };
    // An existing release keeps its choice.
    let guard = if again { "" } else { " --set volumeGuard.enabled=true" };
    let name = if token.cluster.is_empty() { " --set cluster=NAME" } else { "" };
    format!(
        "In Kubernetes, run:\n\n  \
         helm {verb} strongroom-agent deploy/helm/strongroom-agent -n strongroom-agent \
         --create-namespace{guard} --set token={}{name}\n\n\
         On a host, run this instead. Add --metrics-listen IP:9464 to serve Prometheus metrics.\n\n  \
         {}\n\n",
        token.token,
        command_with_default_dir(token)
    )
}

pub(super) async fn revoke(arguments: RevokeArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.revoke_cluster(&arguments.name).await?;
    context.screen.show(&view, |view| {
        format!(
            "revoked      all agent certificates of {}\n\
             To enroll an agent again, run `strongroom cluster enroll {} --again`.\n",
            view.cluster, view.cluster
        )
    })
}

pub(super) async fn pending(arguments: &PendingArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let views = client.pending_agents(arguments.all).await?;
    let now = context.log_now();
    context.screen.show(&views, |views| {
        if views.is_empty() {
            return "No agents are waiting for approval.\n".to_owned();
        }
        let mut rows = TextTable::new(&["NAME", "WAITING", "LABELS", "SIGNING KEY", "TOKEN", "ID"])
            .wide_only(&["TOKEN"]);
        for view in views {
            let labels: Vec<String> =
                view.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
            rows.push([
                view.name.clone(),
                match view.rejected {
                    true => "rejected".to_owned(),
                    false => datetime::age(LogTime::from_millis(view.since_ms), now),
                },
                if labels.is_empty() { "-".to_owned() } else { labels.join(",") },
                view.signing_key_fingerprint.chars().take(16).collect(),
                view.token.clone(),
                view.cluster_id.clone(),
            ]);
        }
        rows.render()
    })
}

pub(super) async fn decide(arguments: DecideArgs, approve: bool, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.decide_enrollment(&arguments.cluster, approve).await?;
    context.screen.show(&view, |view| {
        let outcome = if approve { "approved" } else { "rejected" };
        format!("{outcome}     {} ({})\n", plain(&arguments.cluster), view.cluster_id)
    })?;
    if approve {
        access::offer_sync(&client, &view.cluster_id.to_string(), context).await;
    }
    Ok(())
}

/// Returns the command for the default directory of the agent's systemd unit or of the user's
/// CLI.
pub(crate) fn command_with_default_dir(token: &TokenView) -> String {
    let directory = format!(" --dir {}", ServerUnit::Agent.directory());
    let directory = if token.operator.is_empty() { directory.as_str() } else { "" };
    token.command.replace(TokenView::DIR_ARGUMENT, directory)
}
