//! `strongroom login`: enrolls a user and sets up access to the coordinators.

use std::fmt::Write;
use std::path::PathBuf;

use backup::text::escape::{self, plain};
use clap::Args;
use client::access::UserKeyView;
use client::access::login::{self, LoginMethod, LoginOptions, LoginView};
use client::access::tokens::enroll::EnrollToken;
use client::connection::config::LastBucket;
use client::files::keys;
use client::{Client, Result, datetime, shell};
use serde::Serialize;

use super::access::offer_key_passphrase;
use super::sign_in;
use crate::commands::flags::key_args::RecoveryArgs;
use crate::commands::flags::recipient_args::PersonalRecipientArgs;
use crate::context::Context;
use crate::terminal::prompt;

/// The other ways to log in, and the recovery key, because an SSO user cannot be a signer.
const NOT_WITH_SSO: [&str; 7] =
    ["token", "token_file", "namespace", "name", "recovery_key", "share", "shares"];

/// Arguments of `login`.
#[derive(Args)]
#[command(after_help = "Examples:
  # Become the first admin after `helm install`
  strongroom login --namespace strongroom

  # Also become a signer, who can grant access to backups
  strongroom login --namespace strongroom --shares

  # Log in with a token from `strongroom user add`
  strongroom login --token-file alice.token

  # Log in through your company's identity provider, for the first time and on later days
  strongroom login --sso PROFILE
  strongroom login --sso

  # Reach the same coordinators through another kubeconfig context
  strongroom login --context hub")]
pub struct LoginArgs {
    /// Token from `strongroom user add`
    #[arg(value_name = "TOKEN", conflicts_with_all = ["token_file", "namespace", "name"])]
    token: Option<String>,
    /// Read the token from a file, which keeps it out of the process list
    #[arg(long, value_name = "FILE", conflicts_with_all = ["namespace", "name"])]
    token_file: Option<PathBuf>,
    /// Become the first admin of the Helm release in this namespace. With the shares, also recover
    /// admin access if your login is lost or has expired
    #[arg(short, long, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Name of the release's StatefulSet [default: strongroom]
    #[arg(long, value_name = "NAME", requires = "namespace")]
    name: Option<String>,
    /// Log in through the identity provider. The first login needs the output of `strongroom user
    /// profile`
    #[arg(long, value_name = "PROFILE", conflicts_with_all = NOT_WITH_SSO)]
    sso: Option<Option<String>>,
    /// Sign in by confirming a code on any device [default: if no browser can be opened]
    #[arg(long, requires = "sso", conflicts_with_all = NOT_WITH_SSO)]
    device: bool,
    /// Kubeconfig of the cluster in which the coordinators run [default: $KUBECONFIG or
    /// ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context of that cluster [default: the current context]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    #[command(flatten)]
    personal_key: PersonalRecipientArgs,
    #[command(flatten, next_help_heading = "Become a signer (requires the admin role)")]
    recovery: RecoveryArgs,
}

/// The result of `login`.
#[derive(Serialize)]
struct LoginOutput {
    #[serde(flatten)]
    login: LoginView,
    /// The signers, if the recovery key was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    signers: Option<Vec<UserKeyView>>,
    /// The next step before the user can restore with a personal key.
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<String>,
    #[serde(flatten)]
    recovery: Option<RecoveryNotes>,
}

/// The details that a recovery needs besides the shares, if this login is lost too.
#[derive(Serialize)]
struct RecoveryNotes {
    ca_fingerprint: String,
    /// Set for a Helm release with a bucket.
    recovery_command: Option<String>,
}

impl RecoveryNotes {
    /// `release` has the flags that select the Helm release. Returns `None` for an external CA.
    async fn read(client: &Client, release: &[String], context: &Context) -> Option<Self> {
        let ca_fingerprint = client.authority_status().await.ok()?.root;
        // This also saves the bucket's address.
        context.session.sync_authority().await.ok()?;
        let bucket = LastBucket::load(&context.session.user_dir().ok()?);
        let words = ["fleet", "recover", "--shares", "--ca-fingerprint", &ca_fingerprint];
        let words = [&words.map(str::to_owned)[..], release].concat();
        let bucket = bucket.filter(|_| !release.is_empty());
        Some(Self { recovery_command: bucket.and_then(|it| it.command(&words)), ca_fingerprint })
    }

    fn describe(&self) -> String {
        let command = self.recovery_command.iter().map(|command| format!("  {command}\n"));
        format!(
            "\nStore this with the shares and recovery.pub, to recover the fleet without this \
             machine:\n\n  CA fingerprint {}\n{}",
            self.ca_fingerprint,
            command.collect::<String>()
        )
    }
}

/// Omits the token, which is a secret.
impl std::fmt::Debug for LoginArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LoginArgs").finish_non_exhaustive()
    }
}

pub(crate) async fn run(arguments: LoginArgs, context: &Context) -> Result<()> {
    // A mistyped share is reported before the token is used.
    let recovery = arguments.recovery.read(context)?;
    let holder = arguments.personal_key.parse(context)?;
    let flags = [("--namespace", &arguments.namespace), ("--name", &arguments.name)];
    let flags = flags.into_iter().filter_map(|(flag, it)| Some([flag.to_owned(), it.clone()?]));
    let release: Vec<String> = flags.flatten().collect();
    let method = match (arguments.token, arguments.token_file, arguments.namespace) {
        (Some(text), ..) => LoginMethod::Token(EnrollToken::from_text(&text)?),
        (_, Some(path), _) => LoginMethod::Token(EnrollToken::from_text(&keys::token(&path)?)?),
        (.., Some(namespace)) => {
            let name = arguments.name.unwrap_or_else(|| "strongroom".to_owned());
            LoginMethod::HelmRelease { namespace, name }
        }
        (None, None, None) => match arguments.sso {
            Some(profile) => LoginMethod::Sso(sign_in::options(
                profile.as_deref(),
                arguments.device,
                context.screen.is_json(),
            )?),
            None => LoginMethod::Existing,
        },
    };
    let options = LoginOptions {
        method,
        kubeconfig: arguments.kubeconfig,
        // Unlike the flag, the variable is not an error if the coordinators are reached directly.
        default_kubeconfig: std::env::var_os("KUBECONFIG").map(PathBuf::from),
        context: arguments.context,
    };
    let login = login::login_or_recover(&context.session, &options, recovery.as_ref()).await?;
    if login.admin_recovered {
        let flags = context.fleet_args().into_iter().map(|it| format!(" {}", shell::quoted(&it)));
        let (flags, name) = (flags.collect::<String>(), plain(&login.name));
        context.screen.warn(&format!(
            "recovering admin access raised a critical finding. Inform the other admins, and run \
             `strongroom finding clear --kind admin-recovered --subject {name}{flags}`"
        ));
        let users = context.connect()?.list_users(false).await?.into_iter();
        for user in
            users.filter(|it| it.role == "admin" && it.state == "enrolled" && it.name != name)
        {
            let other = shell::quoted(&user.name);
            context.screen.warn(&plain(&format!(
                "{other} is still an admin. If that login's machine is lost, run `strongroom user \
                 revoke {other}{flags}`"
            )));
        }
    }
    let mut output = LoginOutput { login, signers: None, missing: None, recovery: None };
    if let Some(holder) = &holder {
        let encrypted = context.session.encrypt_personal_key(holder, prompt::passphrase);
        encrypted.map_err(|error| error.during("logged in, but cannot encrypt your key"))?;
    }
    if let Some(recovery) = &recovery {
        offer_key_passphrase(context)
            .map_err(|error| error.during("logged in, but cannot create your personal key"))?;
        if !context.session.personal_key_path()?.exists() {
            context.screen.warn(
                "your personal key is not encrypted, and can grant access to every backup; run \
                 `strongroom access passphrase`",
            );
        }
        let client = context.connect()?;
        let certified = client.init_access_at_login(recovery).await;
        let certified =
            certified.map_err(|error| error.during("logged in, but cannot make you a signer"))?;
        output.signers = Some(certified.signers);
        output.recovery = RecoveryNotes::read(&client, &release, context).await;
    }
    // The CA check that follows a command uses this client, and saves the bucket's address.
    if let Ok(client) = context.connect() {
        // The login has succeeded, so this advice is optional.
        output.missing = client.missing_for_restore().await.unwrap_or_default();
    }
    context.screen.show(&output, |output| {
        let missing =
            output.missing.iter().map(|step| format!("\nBefore your first restore: {step}.\n"));
        let recovery = output.recovery.iter().map(RecoveryNotes::describe);
        describe(output, context) + &missing.chain(recovery).collect::<String>()
    })
}

fn describe(output: &LoginOutput, context: &Context) -> String {
    let view = &output.login;
    let directory = escape::path(&view.operator_dir);
    let mut text = format!(
        "{} to fleet {} as user {} with the {} role.\n\ncredentials   {directory}\n",
        if view.already_logged_in { "Already logged in" } else { "Logged in" },
        plain(&view.fleet),
        plain(&view.name),
        view.role,
    );
    if let Some(cluster) = &view.port_forward {
        let (context, kubeconfig) = (plain(&cluster.context), escape::path(&cluster.kubeconfig));
        let _ =
            writeln!(text, "access        port forwarding in context {context} of {kubeconfig}");
    }
    let flag = match context.has_default_user_dir {
        true => String::new(),
        false => format!(" --user-dir {}", shell::quoted(&directory)),
    };
    let _ = writeln!(text, "recovery key  {}", view.recovery_key_fingerprint);
    if let Some(signers) = &output.signers {
        let names: Vec<String> = signers.iter().map(|signer| plain(&signer.user)).collect();
        let _ = writeln!(text, "signers       {}", names.join(", "));
    }
    if let Some(sso) = &view.sso {
        let expires = datetime::rfc3339_to_local(&sso.expires, context.now.time_zone());
        let clusters = if sso.cluster_limit.is_empty() { "all" } else { &sso.cluster_limit };
        let _ = writeln!(text, "identity      {}", plain(&sso.identity));
        let _ = writeln!(text, "clusters      {}", plain(clusters));
        let _ = writeln!(text, "expires       {expires}");
        let _ =
            writeln!(text, "\nWhen the session expires, run:\n\n  strongroom{flag} login --sso");
        return text;
    }
    let next = match output.signers {
        Some(_) => "The fleet's recovery key matches yours. Next, run:",
        None => {
            "Check that this fingerprint matches the first line of your recovery.pub. Then run:"
        }
    };
    let _ = writeln!(text, "\n{next}\n\n  strongroom{flag} status");
    if view.role == "admin" && !view.already_logged_in {
        let _ = writeln!(text, "  strongroom{flag} cluster enroll NAME    # to add a cluster");
    }
    text
}
