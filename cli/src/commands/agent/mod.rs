//! `strongroom agent`: generates an agent's keys, enrolls it and runs it.

mod rbac;
mod up;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use backup::text::escape;
use clap::{Args, Subcommand};
use client::access::tokens::enroll::{EnrollToken, TokenKind};
use client::files::keys;
use client::server::agent_enrollment::{self, AgentEnrollOptions};
use client::{Error, Result, datetime};
use serde::Serialize;
use zeroize::Zeroizing;

use crate::context::Context;
use crate::process::file_ownership::OwnedDirectory;
use crate::process::systemd::ServerUnit;
use crate::process::{open_file_limit, reload, signals};

/// Commands for agents.
#[derive(Debug, Subcommand)]
pub enum AgentCommand {
    /// Generate a cluster key and a signing key for a new agent
    ///
    /// Prints the public signing key for `strongroom cluster register`. You do not need this
    /// command if you use `strongroom agent enroll`.
    #[command(after_help = "Examples:
  # Generate keys for an agent that you register manually
  strongroom agent init --dir /var/lib/strongroom/agent/state")]
    Init(InitArgs),
    /// Print an agent's public signing key and its fingerprint
    #[command(after_help = "Examples:
  # Print the fingerprint for `strongroom cluster pin`
  strongroom agent keys --dir /var/lib/strongroom/agent/state")]
    Keys(InitArgs),
    /// Enroll an agent with a token, and write its keys, certificate and config
    #[command(after_help = "Examples:
  # Enroll with a token from `strongroom cluster enroll`
  strongroom agent enroll --token-file harbour.token --dir /var/lib/strongroom/agent

  # Enroll with a multi-cluster token, and wait for approval
  strongroom agent enroll --token-file edge.token --dir /var/lib/strongroom/agent --name edge-7")]
    Enroll(EnrollArgs),
    /// Run an agent until it receives SIGINT or SIGTERM
    ///
    /// The agent reloads its config file when the file changes, and on SIGHUP.
    #[command(after_help = "Examples:
  # Run an agent in the foreground
  strongroom agent run --config /var/lib/strongroom/agent/agent.toml")]
    Run(RunArgs),
    /// Enroll and run an agent in a Kubernetes pod, with its identity in Secrets
    ///
    /// The Helm chart runs this command. The agent needs no persistent volume, and picks up a new
    /// token while it runs.
    #[command(after_help = "Examples:
  # Run the agent as the Helm chart does
  strongroom agent up --config /etc/strongroom/pod.json --dir /var/lib/strongroom/agent")]
    #[command(hide = true)]
    Up(up::UpArgs),
    /// Print the RBAC manifests that an agent needs, for `kubectl apply`
    #[command(after_help = "Examples:
  # Print the permissions for backups
  strongroom agent rbac --config agent.toml

  # Also cover the CRDs that are installed later
  strongroom agent rbac --config agent.toml --all-kinds

  # Include the permissions for restores
  strongroom agent rbac --config agent.toml --restore")]
    Rbac(rbac::RbacArgs),
}

impl AgentCommand {
    /// Returns whether the command runs an agent.
    pub(crate) const fn is_server(&self) -> bool {
        matches!(self, Self::Run(_) | Self::Up(_))
    }
}

/// Arguments of `agent init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Directory for the agent's keys (`state_dir` in agent.toml)
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
}

/// Flags that supply a token.
#[derive(Args)]
pub struct TokenText {
    /// Enrollment token. An agent needs a token from `strongroom cluster enroll`. A user needs
    /// one from `strongroom user add`
    #[arg(
        value_name = "TOKEN",
        env = "STRONGROOM_ENROLL_TOKEN",
        hide_env_values = true,
        conflicts_with = "token_file"
    )]
    token: Option<String>,
    /// Read the token from a file, which keeps it out of the process list
    #[arg(long, value_name = "FILE", env = "STRONGROOM_ENROLL_TOKEN_FILE")]
    token_file: Option<PathBuf>,
}

/// Omits the token, which is a secret.
impl std::fmt::Debug for TokenText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenText").finish_non_exhaustive()
    }
}

impl TokenText {
    /// Returns the token from the argument or the token file.
    pub fn read(&self) -> Result<Zeroizing<String>> {
        match (&self.token, &self.token_file) {
            (Some(text), _) => Ok(Zeroizing::new(text.clone())),
            (None, Some(path)) => keys::token(path),
            (None, None) => Err(Error::usage("missing enrollment token").with_remedy(
                "pass the token from your admin as an argument, or with --token-file FILE",
            )),
        }
    }
}

/// Arguments of `agent enroll`.
#[derive(Debug, Args)]
pub struct EnrollArgs {
    #[command(flatten)]
    token: TokenText,
    /// New or empty directory for the agent's keys, certificate and config. To give an enrolled
    /// agent a new certificate, pass its existing directory
    #[arg(long, value_name = "DIR", env = "STRONGROOM_ENROLL_DIR")]
    pub dir: PathBuf,
    /// Name of the cluster. Required with a multi-cluster token from `cluster token create`
    #[arg(long, value_name = "NAME", env = "STRONGROOM_ENROLL_NAME")]
    pub name: Option<String>,
    /// UID of the cluster's kube-system namespace. Optional; prevents registering the same
    /// Kubernetes cluster twice
    #[arg(long, value_name = "UID")]
    pub kube_system_uid: Option<String>,
    /// Address on which to serve /metrics over plain HTTP [default: disabled]
    #[arg(long, value_name = "IP:PORT", env = "STRONGROOM_ENROLL_METRICS_LISTEN")]
    pub metrics_listen: Option<SocketAddr>,
    /// Reuse the cluster key (kek.key) and signing key (signing.key) in this directory, written by
    /// `agent init` or `key recover` [default: generate new keys]
    #[arg(long = "keys-from", value_name = "DIR")]
    pub keys: Option<PathBuf>,
    /// With a multi-cluster token, how long to wait for an admin to run `cluster approve`
    #[arg(long = "timeout", value_name = "TIME", default_value = "1d", value_parser = datetime::parse_duration_ms)]
    pub wait: u64,
}

/// Arguments of `agent run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Agent config file
    #[arg(long, env = "STRONGROOM_CONFIG", value_name = "FILE")]
    pub config: PathBuf,
    /// Also stop when standard input is closed
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,
}

#[derive(Serialize)]
struct InitView {
    kek: PathBuf,
    signing_key: PathBuf,
    signing_public_key: String,
    signing_key_fingerprint: String,
}

pub(crate) async fn run(verb: AgentCommand, context: &Context) -> Result<()> {
    match verb {
        AgentCommand::Init(arguments) => init(&arguments, context),
        AgentCommand::Keys(arguments) => keys(&arguments, context),
        AgentCommand::Enroll(arguments) => enroll(arguments, context).await,
        AgentCommand::Run(arguments) => serve(arguments, context).await,
        AgentCommand::Up(arguments) => up::run(arguments, context).await,
        AgentCommand::Rbac(arguments) => rbac::run(arguments, context).await,
    }
}

fn init(arguments: &InitArgs, context: &Context) -> Result<()> {
    let made = agent::init(&arguments.dir, &*context.env.random)?;
    let view = InitView {
        kek: made.kek,
        signing_key: made.signing_key,
        signing_public_key: made.signing_public.to_string(),
        signing_key_fingerprint: made.signing_fingerprint.to_string(),
    };
    context.screen.show(&view, |view| {
        format!(
            "created      {} (decrypts this cluster's backups; keep a copy outside the cluster)\n\
             created      {}\n\
             fingerprint  {}\n\n\
             To register the cluster, run:\n  \
             strongroom cluster register NAME --signing-key {}\n",
            escape::path(&view.kek),
            escape::path(&view.signing_key),
            view.signing_key_fingerprint,
            view.signing_public_key
        )
    })
}

#[derive(Serialize)]
struct KeysView {
    signing_public_key: String,
    signing_key_fingerprint: String,
}

fn keys(arguments: &InitArgs, context: &Context) -> Result<()> {
    let public = agent::state_dir::signing_public(&arguments.dir)?;
    let view = KeysView {
        signing_public_key: public.to_string(),
        signing_key_fingerprint: public.fingerprint().to_string(),
    };
    context.screen.show(&view, |view| {
        format!(
            "signing key  {}\nfingerprint  {}\n",
            view.signing_public_key, view.signing_key_fingerprint
        )
    })
}

async fn enroll(arguments: EnrollArgs, context: &Context) -> Result<()> {
    let token = EnrollToken::from_text(&arguments.token.read()?)?;
    if token.kind == TokenKind::Operator {
        return Err(Error::usage("this token is for a user, not an agent")
            .with_remedy("use it with `strongroom user enroll`"));
    }
    let again = arguments.dir.join(agent_enrollment::CONFIG).exists();
    if token.kind == TokenKind::Agents && arguments.name.is_none() && !again {
        return Err(Error::usage(
            "the cluster name is missing: this token is for several clusters, so it contains no \
             name",
        )
        .with_remedy("pass this cluster's name with --name NAME"));
    }
    let new = AgentEnrollOptions {
        name: arguments.name,
        kube_system_uid: arguments.kube_system_uid,
        keys: arguments.keys,
        metrics_listen: arguments.metrics_listen,
        wait: Duration::from_millis(arguments.wait),
    };
    let note = |line: &str| context.screen.note(line);
    let enrolled =
        agent_enrollment::agent(&token, &new, &arguments.dir, &context.env, note).await?;
    context.screen.show(&enrolled, |enrolled| {
        let next = match enrolled.again {
            true => {
                "The agent has a new certificate. Its keys and config are unchanged.".to_owned()
            }
            false => format!(
                "Add [[sources]] to {}, keep a copy of {}/kek.key, then start the agent:\n  {}",
                escape::path(&enrolled.config),
                escape::path(arguments.dir.join(agent_enrollment::STATE)),
                ServerUnit::Agent.start_command(&enrolled.config)
            ),
        };
        format!(
            "enrolled     {} of fleet {}\n\
             cluster ID   {}\n\
             signing key  {}\n\n\
             To pin the signing key, each user runs this on their own machine:\n  \
             strongroom cluster pin {0} --fingerprint {3}\n\n\
             {next}\n",
            escape::plain(&enrolled.cluster),
            escape::plain(&enrolled.fleet),
            enrolled.cluster_id,
            enrolled.signing_key_fingerprint,
        )
    })
}

async fn serve(arguments: RunArgs, context: &Context) -> Result<()> {
    let file = agent::ConfigFile::new(&arguments.config);
    let ending = signals::listen(arguments.stop_with_stdin, reload::agent_handler(file.clone()))?;
    let config = file.load()?;
    open_file_limit::raise();
    let files = OwnedDirectory::new(&config.state_dir);
    files.restore_ownership();
    let agent = agent::run_with_reload(config, file, context.env.clone(), ending.token());
    let ended = ending.run_server(agent).await;
    files.restore_ownership();
    ended.map_err(|error| files.add_ownership_hint(error))
}
