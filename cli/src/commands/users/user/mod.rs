//! `strongroom user`: manages users and their roles.

mod recover;

use std::path::PathBuf;

use backup::text::escape::{self, plain};
use clap::{Args, Subcommand, ValueEnum};
use client::access::enrollment;
use client::access::tokens::enroll::{EnrollToken, TokenKind};
use client::access::tokens::issuer::{EnrollTokenIssuer, EnrollTokenSpec};
use client::access::users::{EnrolledUser, UserRevokedView};
use client::connection::port_forward::{self, is_pod_address};
use client::selector::Selector;
use client::{Config, Error, Result, datetime};
use proto_types::{Code, is_sso_user_name};
use serde::Serialize;

use super::access::{self, AccessEnded, ChangeArgs};
use crate::commands::agent::TokenText;
use crate::context::Context;
use crate::output::TextTable;
use crate::views;

/// Commands for users.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a one-time enrollment token for a user (requires the admin role)
    #[command(after_help = "Examples:
  # Invite a second admin
  strongroom user add alice --role admin

  # Invite a user who sees only the production clusters
  strongroom user add carol --role operator -l env=prod

  # Invite a controller that manages the edge clusters
  strongroom user add edge-controller --role automation -l fleet=edge

  # Replace a user's lost certificate
  strongroom user add bob --role viewer --again

  # Unblock a revoked SSO user, or let one register a new personal key
  strongroom user add sso-ann-5f2c81d09a3e --again")]
    Add(AddArgs),
    /// Print the profile with which colleagues log in through SSO
    ///
    /// The profile contains the coordinators' addresses and the fingerprints that authenticate them. It
    /// is not a secret, but publish it where only trusted people can change it.
    #[command(after_help = "Examples:
  # Print the profile for `strongroom login --sso PROFILE`
  strongroom user profile")]
    Profile(ProfileArgs),
    /// Enroll as a user with a one-time token, and write your credentials
    #[command(after_help = "Examples:
  # Enroll with a token from `strongroom user add`
  strongroom user enroll --token-file alice.token")]
    Enroll(EnrollArgs),
    /// Regain admin access with the recovery key
    ///
    /// Use this command when the credentials of all admins are lost. Run it on a coordinator's
    /// host.
    #[command(after_help = "Examples:
  # Issue new admin credentials, prompting for the shares
  strongroom user recover --config coordinator.toml --shares --dir admin")]
    Recover(recover::RecoverArgs),
    /// Limit a user to the clusters that a label selector matches (requires the admin role)
    ///
    /// The limit applies immediately. It belongs to the user's name, so it also applies after the
    /// user enrolls again.
    #[command(after_help = "Examples:
  # Let a user see and affect only the production clusters
  strongroom user limit bob -l env=prod

  # Remove the limit
  strongroom user limit bob --none")]
    Limit(LimitArgs),
    /// Remove a user: their login, their tokens, their grant and their signer role (requires the admin
    /// role)
    ///
    /// The login ends at once, even if the user is connected. Only a signer can end a grant. Until then,
    /// a user who can read the bucket can still decrypt backups there, and this command exits with code 6.
    #[command(after_help = "Examples:
  # Remove a user who has left, or whose laptop is lost
  strongroom user revoke bob

  # Remove an SSO user
  strongroom user revoke ann@example.com")]
    Revoke(RevokeArgs),
    /// List users, including those who have not enrolled yet
    #[command(after_help = "Examples:
  # List users and their roles
  strongroom user list")]
    List(ListArgs),
}

/// A user's role.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum RoleArg {
    /// Can read everything, and restore if they have the cluster key or recovery key
    Viewer,
    /// Can also hold backups, clear findings and save coordinator
    /// snapshots
    Operator,
    /// Can also manage users, clusters, coordinators, keys and retention
    Admin,
    /// For programs: can only enroll, label, back up, hold and revoke clusters, and read their status
    Automation,
}

/// Arguments of `user add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Name of the user: lowercase letters, digits and hyphens
    pub name: String,
    /// Role of the user
    #[arg(long, required_unless_present = "again")]
    pub role: Option<RoleArg>,
    /// Limit the user to the clusters with these labels, such as env=prod [default: the name's
    /// existing limit, or all clusters]
    #[arg(long, short = 'l', value_name = "SELECTOR")]
    pub selector: Vec<String>,
    /// Re-enroll an existing user. Their current certificates are revoked when the token is used. An
    /// SSO user gets no token, but is unblocked and can register a new personal key
    #[arg(long)]
    pub again: bool,
    /// Lifetime of the token, such as 90s, 2h or 7d
    #[arg(long, value_name = "TIME", requires = "role", default_value = "2h", value_parser = datetime::parse_duration_ms)]
    pub expires: u64,
    /// The fleet's public recovery key. Enrollment fails if the coordinators report a different
    /// public key [default: recovery.pub in --user-dir]
    #[arg(long = "recovery-pub", value_name = "FILE", requires = "role")]
    pub recovery_key: Option<PathBuf>,
}

/// Arguments of `user profile`.
#[derive(Debug, Args)]
pub struct ProfileArgs {
    /// The fleet's public recovery key, which the profile pins [default: recovery.pub in
    /// --user-dir]
    #[arg(long = "recovery-pub", value_name = "FILE")]
    pub recovery_key: Option<PathBuf>,
}

/// Arguments of `user enroll`.
#[derive(Debug, Args)]
pub struct EnrollArgs {
    #[command(flatten)]
    token: TokenText,
    /// Directory for operator.toml and the credentials. It must be new or empty, unless it holds
    /// your earlier credentials [default: the --user-dir directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

/// Arguments of `user limit`.
#[derive(Debug, Args)]
pub struct LimitArgs {
    /// Name of the user
    pub name: String,
    /// Limit the user to the clusters with these labels, such as env=prod or 'env in (a,b)'
    #[arg(long, short = 'l', value_name = "SELECTOR", required_unless_present = "none")]
    pub selector: Vec<String>,
    /// Remove the limit
    #[arg(long, conflicts_with = "selector")]
    pub none: bool,
    /// Limit the user even if `user list` does not show them, as with an external CA
    #[arg(long, conflicts_with = "none")]
    pub unlisted: bool,
}

/// Arguments of `user revoke`.
#[derive(Debug, Args)]
pub struct RevokeArgs {
    /// Name of the user, or an SSO user's email address
    pub name: String,
    /// Revoke the user even if `user list` does not show them. Early releases did not record
    /// the first admin
    #[arg(long)]
    pub unlisted: bool,
    #[command(flatten, next_help_heading = "Revoke the grant")]
    change: ChangeArgs,
}

/// The result of `user revoke`.
#[derive(Serialize)]
struct RevokeOutput {
    #[serde(flatten)]
    login: UserRevokedView,
    #[serde(flatten)]
    access: AccessEnded,
}

/// Arguments of `user list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

pub(crate) async fn run(verb: UserCommand, context: &Context) -> Result<()> {
    match verb {
        UserCommand::Add(arguments) => add(arguments, context).await,
        UserCommand::Profile(arguments) => profile(&arguments, context).await,
        UserCommand::Enroll(arguments) => enroll(arguments, context).await,
        UserCommand::Recover(arguments) => {
            let enrolled = recover::run(arguments, context).await?;
            context.screen.show(&enrolled, describe_enrolled)
        }
        UserCommand::Limit(arguments) => limit(&arguments, context).await,
        UserCommand::Revoke(arguments) => revoke(arguments, context).await,
        UserCommand::List(arguments) => list(&arguments, context).await,
    }
}

async fn add(mut arguments: AddArgs, context: &Context) -> Result<()> {
    if arguments.again && arguments.name.contains('@') {
        arguments.name = context.connect()?.resolve_user(&arguments.name).await?;
    }
    if arguments.again && is_sso_user_name(&arguments.name) {
        return reset_sso_user(&arguments, context).await;
    }
    let role = arguments.role.ok_or_else(|| {
        let sso = match arguments.again {
            true => "; for an SSO user, instead pass the NAME from `strongroom user list`",
            false => "",
        };
        Error::usage("the user's role is missing")
            .with_remedy(format!("pass --role with viewer, operator, admin or automation{sso}"))
    })?;
    let limit = parse_limit(&arguments.selector)?;
    let maker =
        EnrollTokenIssuer::connect(&context.session, arguments.recovery_key.as_deref()).await?;
    let role = match role {
        RoleArg::Viewer => "viewer",
        RoleArg::Operator => "operator",
        RoleArg::Admin => "admin",
        RoleArg::Automation => "automation",
    };
    let wanted = EnrollTokenSpec {
        operator: arguments.name,
        role: role.to_owned(),
        again: arguments.again,
        count: 1,
        ttl_ms: arguments.expires,
        ..EnrollTokenSpec::default()
    };
    let view = match &limit {
        Some(limit) => maker.issue_limited(&wanted, limit).await?,
        None => maker.issue(&wanted).await?,
    };
    context.screen.show(&view, |view| {
        let limit = match view.cluster_limit.as_str() {
            "" => String::new(),
            limit => format!("The user is limited to the clusters that match {}.\n", plain(limit)),
        };
        let replacement = match arguments.again {
            true => "If their current login still works, run `strongroom user enroll` with the token instead.\n",
            false => "",
        };
        format!(
            "Created a one-time token for {role} {}. It expires at {}. On the user's machine, \
             run:\n\n  \
             strongroom login {}\n\n\
             {replacement}Anyone with the token can enroll as this user, so send it over a secure channel.\n\
             It is not shown again.\n{limit}",
            view.operator, view.expires, view.token
        )
    })
}

async fn reset_sso_user(arguments: &AddArgs, context: &Context) -> Result<()> {
    if arguments.role.is_some() || !arguments.selector.is_empty() {
        let message = "an SSO user's groups determine the role and the cluster limit";
        return Err(Error::usage(message).with_remedy("pass only the name and --again"));
    }
    let view = context.connect()?.reset_sso_user(&arguments.name).await?;
    context.screen.show(&view, |view| {
        format!(
            "User {} can log in with `strongroom login --sso`, and register a personal key with \
             `strongroom access fingerprint`. The previous key keeps its grant, and a new key needs \
             a new one.\n",
            plain(&view.operator)
        )
    })
}

async fn profile(arguments: &ProfileArgs, context: &Context) -> Result<()> {
    let recovery_key = arguments.recovery_key.as_deref();
    let issuer = EnrollTokenIssuer::connect(&context.session, recovery_key).await?;
    context.screen.show(&issuer.sso_profile().await?, |view| format!("{}\n", view.profile))
}

fn parse_limit(selector: &[String]) -> Result<Option<Selector>> {
    (!selector.is_empty()).then(|| Selector::parse("--selector", selector)).transpose()
}

async fn limit(arguments: &LimitArgs, context: &Context) -> Result<()> {
    let limit = parse_limit(&arguments.selector)?;
    let client = context.connect()?;
    let name = client.resolve_user(&arguments.name).await?;
    let view = client.limit_user(&name, limit.as_ref(), arguments.unlisted).await?;
    context.screen.show(&view, |view| {
        let user = plain(&view.operator);
        match &view.cluster_limit {
            Some(limit) => {
                format!("User {user} is limited to the clusters that match {}.\n", plain(limit))
            }
            None => format!("User {user} has no cluster limit.\n"),
        }
    })
}

async fn enroll(arguments: EnrollArgs, context: &Context) -> Result<()> {
    let token = EnrollToken::from_text(&arguments.token.read()?)?;
    if token.kind != TokenKind::Operator {
        return Err(Error::usage("this token is for an agent, not a user")
            .with_remedy("use it with `strongroom agent enroll`"));
    }
    let directory = arguments.dir.map_or_else(|| context.session.user_dir(), Ok)?;
    let cluster = Config::load(&directory).ok().and_then(|config| config.port_forward);
    let env = port_forward::apply(cluster.as_ref(), &context.env, true);
    let is_in_cluster = token.coordinators.iter().all(|address| is_pod_address(address));
    let enrolled = enrollment::user(&token, &directory, &env).await;
    let enrolled = enrolled.map_err(|error| match error.code() {
        Code::Unavailable if is_in_cluster && cluster.is_none() => error.with_remedy(
            "outside the coordinators' cluster, run `strongroom login TOKEN`, which uses port \
             forwarding",
        ),
        _ => error,
    })?;
    context.screen.show(&enrolled, describe_enrolled)
}

fn describe_enrolled(enrolled: &enrollment::UserEnrollment) -> String {
    format!(
        "enrolled     {} {} of fleet {}\nfiles        {}\n",
        enrolled.role,
        plain(&enrolled.name),
        plain(&enrolled.fleet),
        escape::path(&enrolled.operator_dir)
    )
}

async fn revoke(arguments: RevokeArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let name = client.resolve_user(&arguments.name).await?;
    let login = client.revoke_login(&name, arguments.unlisted).await?;
    let (access, result) = access::end_access(&client, &name, &arguments.change, context).await;
    context.screen.show(&RevokeOutput { login, access }, describe_revoked).and(result)
}

fn describe_revoked(RevokeOutput { login, access }: &RevokeOutput) -> String {
    let user = plain(&login.operator);
    let mut rows = vec![("revoked", format!("all certificates of user {user}"))];
    let tokens = login.ended_tokens.iter();
    rows.extend(
        tokens.map(|it| ("revoked", plain(&format!("token {} for {}", it.id, it.purpose)))),
    );
    rows.extend(access.rows());
    let user_of = |it: &EnrolledUser| {
        let more = [(it.is_signer, ", signer"), (it.has_grant, ", has a grant")];
        let more: String = more.iter().filter(|(holds, _)| *holds).map(|(_, text)| *text).collect();
        format!("{} ({}{more})", it.name, it.role)
    };
    let users: Vec<String> = login.enrolled_users.iter().map(user_of).collect();
    for (names, what, command) in [
        (&users, "users who enrolled with their tokens", "user revoke NAME"),
        (
            &login.joined_coordinators,
            "coordinators that they added, which have the CA key (rotate the CA if you remove one)",
            "node remove NAME",
        ),
        (
            &login.enrolled_clusters,
            "clusters that enrolled with their tokens",
            "cluster revoke NAME",
        ),
        (&login.unknown_tokens, "tokens of an unknown creator", "cluster token revoke ID"),
    ] {
        let row = format!(
            "{what}: {}. To end one that you do not know, run `strongroom {command}`",
            plain(&names.join(", "))
        );
        rows.extend((!names.is_empty()).then_some(("remains", row)));
    }
    if !login.was_known {
        rows.push(("note", "no certificate was recorded for this name".to_owned()));
    } else if is_sso_user_name(&login.operator) {
        rows.push((
            "note",
            format!("SSO logins are blocked until `strongroom user add {user} --again`"),
        ));
    }
    rows.iter().map(|(label, text)| format!("{label:<12} {text}\n")).collect()
}

async fn list(arguments: &ListArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let views = client.list_users(arguments.stale).await?;
    context.screen.show(&views, |views| {
        let mut header = vec!["NAME", "ROLE", "STATE", "SINCE", "EXPIRES", "CLUSTERS"];
        if views.iter().any(|view| !view.sso_identity.is_empty()) {
            header.push("SSO IDENTITY");
        }
        let mut rows = TextTable::new(&header);
        for view in views {
            let or_dash = |time: &Option<String>| {
                views::local(time.as_deref().unwrap_or("-"), context.now.time_zone())
            };
            let cells = [
                view.name.clone(),
                if view.role.is_empty() { "-".to_owned() } else { view.role.clone() },
                match view.invited_by.as_str() {
                    "" => view.state.to_owned(),
                    creator => format!("{} by {creator}", view.state),
                },
                or_dash(&view.since),
                or_dash(&view.ends),
                if view.cluster_limit.is_empty() { "all" } else { &view.cluster_limit }.to_owned(),
                if view.sso_identity.is_empty() { "-" } else { &view.sso_identity }.to_owned(),
            ];
            rows.push(cells.into_iter().take(header.len()));
        }
        rows.render()
    })
}
