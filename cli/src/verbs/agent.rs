//! `strongroom agent`: makes an agent's keys and runs it.

mod rbac;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use agent::shown;
use clap::{Args, Subcommand};
use serde::Serialize;
use zeroize::Zeroizing;

use crate::context::Context;
use crate::enrol_token::{EnrolToken, TokenKind};
use crate::enrolling::{self, NewAgent};
use crate::error::{CliError, Result};
use crate::owner::Files;
use crate::unit::Server;
use crate::{handles, key_files, reload, signals, when};

/// Verbs of an agent.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Make a new agent's KEK and signing key, and print the public half for `cluster register`
    Init(InitArgs),
    /// Print the public half of the signing key in an agent's directory, to compare
    Keys(InitArgs),
    /// Make an agent's directory with a token: keys, certificate and config
    Enroll(EnrollArgs),
    /// Run until SIGINT or SIGTERM
    Run(RunArgs),
    /// Print the rights that a cluster's agent needs, as objects for `kubectl apply`
    Rbac(rbac::RbacArgs),
}

/// Arguments of `agent init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// The directory of its keys, `state_dir` of agent.toml; `agent init` makes it
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
}

/// A token as people give it.
#[derive(Args)]
pub struct TokenText {
    /// What `strongroom cluster enroll` or `operator add` printed
    #[arg(
        value_name = "TOKEN",
        env = "STRONGROOM_ENROLL_TOKEN",
        hide_env_values = true,
        conflicts_with = "token_file"
    )]
    token: Option<String>,
    /// A file with the token, which nobody sees in a list of processes
    #[arg(long, value_name = "FILE", env = "STRONGROOM_ENROLL_TOKEN_FILE")]
    token_file: Option<PathBuf>,
}

/// The token is a secret.
impl std::fmt::Debug for TokenText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenText").finish_non_exhaustive()
    }
}

impl TokenText {
    /// The text.
    ///
    /// # Errors
    /// When none is given, or the file cannot be read.
    pub fn read(&self) -> Result<Zeroizing<String>> {
        match (&self.token, &self.token_file) {
            (Some(text), _) => Ok(Zeroizing::new(text.clone())),
            (None, Some(path)) => key_files::token(path),
            (None, None) => Err(CliError::usage("a token is missing")
                .with_remedy("give what an admin was shown, or --token-file FILE")),
        }
    }
}

/// Arguments of `agent enroll`.
#[derive(Debug, Args)]
pub struct EnrollArgs {
    #[command(flatten)]
    token: TokenText,
    /// The agent's directory: absent, empty, or that of an agent which gets a new certificate
    #[arg(long, value_name = "DIR", env = "STRONGROOM_ENROLL_DIR")]
    pub dir: PathBuf,
    /// The cluster's name, where the token is for several
    #[arg(long, value_name = "NAME", env = "STRONGROOM_ENROLL_NAME")]
    pub name: Option<String>,
    /// UID of the cluster's kube-system namespace
    #[arg(long, value_name = "UID")]
    pub kube_system_uid: Option<String>,
    /// Where it serves /metrics, plain HTTP [default: nowhere]
    #[arg(long, value_name = "IP:PORT", env = "STRONGROOM_ENROLL_METRICS_LISTEN")]
    pub metrics_listen: Option<SocketAddr>,
    /// A directory with the cluster's kek.key and signing.key, as of `agent init` or `key recover`
    /// [default: new ones]
    #[arg(long, value_name = "DIR")]
    pub keys: Option<PathBuf>,
    /// How long to wait for approval, where the token is for several
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = when::length_ms)]
    pub wait: u64,
}

/// Arguments of `agent run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Its config file
    #[arg(long, env = "STRONGROOM_CONFIG", value_name = "FILE")]
    pub config: PathBuf,
    /// Also stop when standard input ends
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

pub(crate) async fn run(verb: Verb, context: &Context) -> Result<()> {
    match verb {
        Verb::Init(arguments) => init(&arguments, context),
        Verb::Keys(arguments) => keys(&arguments, context),
        Verb::Enroll(arguments) => enroll(arguments, context).await,
        Verb::Run(arguments) => serve(arguments, context).await,
        Verb::Rbac(arguments) => rbac::run(arguments, context).await,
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
            "made         {} (opens this cluster's backups: keep a copy outside the cluster)\n\
             made         {}\nfingerprint  {}\n\nregister the cluster with\n  \
             strongroom cluster register NAME --signing-key {}\n",
            shown::path(&view.kek),
            shown::path(&view.signing_key),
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
    let public = agent::home::signing_public(&arguments.dir)?;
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
    let token = EnrolToken::from_text(&arguments.token.read()?)?;
    if token.kind == TokenKind::Operator {
        return Err(CliError::usage("this token is for an operator")
            .with_remedy("use it with `strongroom operator enroll`"));
    }
    let again = arguments.dir.join(enrolling::CONFIG).exists();
    if token.kind == TokenKind::Agents && arguments.name.is_none() && !again {
        return Err(CliError::usage("this token is for several clusters")
            .with_remedy("say which one this is with --name NAME"));
    }
    let new = NewAgent {
        name: arguments.name,
        kube_system_uid: arguments.kube_system_uid,
        keys: arguments.keys,
        metrics_listen: arguments.metrics_listen,
        wait: Duration::from_millis(arguments.wait),
    };
    let note = |line: &str| context.screen.note(line);
    let enrolled = enrolling::agent(&token, &new, &arguments.dir, &context.env, note).await?;
    context.screen.show(&enrolled, |enrolled| {
        let next = match enrolled.again {
            true => "its certificate is new, all else as it was".to_owned(),
            false => format!(
                "say in {} what is backed up ([[sources]]), keep a copy of {}/kek.key, then\n  \
                 {}",
                shown::path(&enrolled.config),
                shown::path(arguments.dir.join(enrolling::STATE)),
                Server::Agent.start(&enrolled.config)
            ),
        };
        format!(
            "enrolled     {} of fleet {}\ncluster id   {}\nsigning key  {}\n\n\
             operators pin that key, each on their own machine, with\n  \
             strongroom cluster pin {0} --fingerprint {3}\n\n{next}\n",
            shown::plain(&enrolled.cluster),
            shown::plain(&enrolled.fleet),
            enrolled.cluster_id,
            enrolled.signing_key_fingerprint,
        )
    })
}

async fn serve(arguments: RunArgs, context: &Context) -> Result<()> {
    let path = arguments.config.clone();
    let reload = reload::of(Some(arguments.config.clone()), move || {
        Ok(agent::config::Config::load(&path).map(drop)?)
    });
    let ending = signals::listen(arguments.stop_with_stdin, reload)?;
    let config = agent::config::Config::load(&arguments.config)?;
    handles::raise();
    let files = Files::below(&config.state_dir);
    files.give_back();
    let ended = ending.of(agent::run(config, context.env.clone(), ending.token())).await;
    files.give_back();
    ended.map_err(|error| files.explain(error))
}
