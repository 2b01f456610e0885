//! `strongroom cluster token`: creates reusable enrollment tokens, and lists and revokes tokens.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use client::access::tokens::clusters::{ClusterTokenView, parse_token_id};
use client::access::tokens::issuer::{EnrollTokenIssuer, EnrollTokenSpec};
use client::name_list::first_names;
use client::{Result, datetime};

use super::{enroll, label};
use crate::context::Context;
use crate::output::{TextTable, count};

/// Subcommands of `cluster token`.
#[derive(Debug, Subcommand)]
pub enum ClusterTokenCommand {
    /// Create a reusable enrollment token for new clusters (requires the admin role)
    ///
    /// Each agent supplies its cluster name, and the token sets the labels. Without --auto-approve,
    /// each agent waits for `strongroom cluster approve`.
    #[command(after_help = "Examples:
  # Allow up to 50 clusters to request enrollment within a week
  strongroom cluster token create --count 50 --label env=edge

  # Enroll up to 200 clusters without approval, and print only the token
  strongroom cluster token create --count 200 --expires 30d --auto-approve --quiet")]
    Create(CreateArgs),
    /// List the tokens that can still enroll a cluster
    #[command(after_help = "Examples:
  # List the tokens with their IDs and remaining uses
  strongroom cluster token list")]
    List,
    /// Revoke an enrollment token before it expires (requires the admin role)
    ///
    /// Clusters that have already enrolled with the token keep their access, and agents that are
    /// waiting for approval keep waiting.
    #[command(after_help = "Examples:
  # Revoke a token by its ID
  strongroom cluster token revoke 3f9c1a7be2d04c58")]
    Revoke(RevokeTokenArgs),
}

/// Arguments of `cluster token create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Number of agents that can enroll with the token; at most 10000
    #[arg(long, value_name = "N")]
    pub count: u32,
    /// Label for the enrolled clusters. Separate several with commas, or repeat the flag
    #[arg(long = "label", value_name = "KEY=VALUE")]
    pub labels: Vec<String>,
    /// Lifetime of the token, such as 90s, 2h or 7d; at most 92d
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = datetime::parse_duration_ms)]
    pub expires: u64,
    /// Enroll clusters without an admin's approval. A name that is already in use or reserved is
    /// refused
    #[arg(long)]
    pub auto_approve: bool,
    /// The fleet's public recovery key. Enrollment fails if the coordinators report a different
    /// public key [default: recovery.pub in --user-dir]
    #[arg(long = "recovery-pub", value_name = "FILE")]
    pub recovery_key: Option<PathBuf>,
    /// Print only the token, regardless of --output
    #[arg(short, long)]
    pub quiet: bool,
}

/// Arguments of `cluster token revoke`.
#[derive(Args)]
pub struct RevokeTokenArgs {
    /// The token's ID from `strongroom cluster token list`, or the token itself
    #[arg(value_name = "ID|TOKEN")]
    pub token: String,
}

/// Omits the token, which is a secret.
impl std::fmt::Debug for RevokeTokenArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RevokeTokenArgs").finish_non_exhaustive()
    }
}

pub(super) async fn run(command: ClusterTokenCommand, context: &Context) -> Result<()> {
    match command {
        ClusterTokenCommand::Create(arguments) => create(&arguments, context).await,
        ClusterTokenCommand::List => list(context).await,
        ClusterTokenCommand::Revoke(arguments) => revoke(&arguments, context).await,
    }
}

async fn create(arguments: &CreateArgs, context: &Context) -> Result<()> {
    let spec = EnrollTokenSpec {
        labels: label::from_flags(&arguments.labels, &context.screen)?,
        count: arguments.count,
        ttl_ms: arguments.expires,
        auto_approve: arguments.auto_approve,
        ..EnrollTokenSpec::default()
    };
    let issuer =
        EnrollTokenIssuer::connect(&context.session, arguments.recovery_key.as_deref()).await?;
    let view = issuer.issue(&spec).await?;
    if arguments.quiet {
        return context.screen.line(&view.token);
    }
    let approval = if arguments.auto_approve {
        "Anyone with the token can enroll new clusters without approval, so keep it secret."
    } else {
        "Each agent waits until you run `strongroom cluster approve NAME`."
    };
    context.screen.show(&view, |view| {
        format!(
            "Created a token for {}. It expires at {}. Use a different NAME for each cluster.\n\n\
             {}\
             {approval}\n\
             The token is not shown again. To revoke it, run `strongroom cluster token revoke {}`.\n",
            count(arguments.count, "agent"),
            view.expires,
            enroll::install_instructions(view, false),
            view.id
        )
    })
}

async fn list(context: &Context) -> Result<()> {
    let tokens = context.connect()?.list_cluster_tokens().await?;
    context.screen.show(&tokens, |tokens| {
        if tokens.is_empty() {
            return "There are no valid tokens for clusters.\n".to_owned();
        }
        let mut table = TextTable::new(&[
            "ID",
            "CLUSTER",
            "APPROVAL",
            "USES LEFT",
            "EXPIRES",
            "LABELS",
            "CREATOR",
        ]);
        for token in tokens {
            table.push(row(token));
        }
        table.render()
    })
}

fn row(token: &ClusterTokenView) -> [String; 7] {
    let approval = match (&token.cluster, token.auto_approve) {
        (Some(_), _) => "-",
        (None, true) => "automatic",
        (None, false) => "manual",
    };
    let labels: Vec<_> = token.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    [
        token.id.clone(),
        token.cluster.clone().unwrap_or_else(|| "(any new)".to_owned()),
        approval.to_owned(),
        token.uses_left.to_string(),
        token.expires.clone(),
        if labels.is_empty() { "-".to_owned() } else { labels.join(",") },
        token.creator.clone().unwrap_or_else(|| "unknown".to_owned()),
    ]
}

async fn revoke(arguments: &RevokeTokenArgs, context: &Context) -> Result<()> {
    let id = parse_token_id(&arguments.token)?;
    let view = context.connect()?.revoke_token(id).await?;
    context.screen.show(&view, |view| {
        let mut text = format!("Revoked token {}.\n", view.id);
        if !view.enrolled_clusters.is_empty() {
            text += &format!(
                "Clusters that enrolled with it keep their access: {}.\n\
                 To list all of them, run this command with `-o json`. To revoke one, run \
                 `strongroom cluster revoke NAME`.\n",
                first_names(&view.enrolled_clusters)
            );
        }
        text
    })
}
