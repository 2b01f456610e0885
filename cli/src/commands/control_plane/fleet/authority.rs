//! `strongroom fleet authority`: rotates the CA without downtime. The previous root signs its
//! successor, and both are trusted until the previous CA is retired.

use backup::text::escape::plain;
use clap::{Args, Subcommand};
use client::Result;

use crate::commands::flags::key_args::RecoveryArgs;
use crate::context::Context;

/// Commands for the fleet's CA.
#[derive(Debug, Subcommand)]
pub enum AuthorityCommand {
    /// Show the current CA, and the coordinators, agents and users that still need the previous
    /// CA
    #[command(after_help = "Examples:
  # Check the progress of a CA rotation
  strongroom fleet authority status")]
    Status,
    /// Rotate the CA (requires the admin role)
    ///
    /// You need the recovery key. Coordinators, agents and users switch to the new CA
    /// automatically. The previous CA stays trusted until you run `strongroom fleet authority end`.
    #[command(after_help = "Examples:
  # Replace the root and intermediate CA, prompting for the shares
  strongroom fleet authority rotate --shares

  # Replace only the intermediate CA, before it expires
  strongroom fleet authority rotate --keep-root --shares")]
    Rotate(RotateArgs),
    /// Retire the previous CA and stop trusting its certificates (requires the admin role)
    #[command(after_help = "Examples:
  # Finish a CA rotation
  strongroom fleet authority end")]
    End(EndArgs),
}

/// Arguments of `fleet authority rotate`.
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Replace only the coordinators' intermediate CA, for example before it expires. This is not
    /// enough if the CA was compromised
    #[arg(long)]
    pub keep_root: bool,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

/// Arguments of `fleet authority end`.
#[derive(Debug, Args)]
pub struct EndArgs {
    /// Retire the CA even if agents or users still depend on it. Each of them will need a new
    /// enrollment token
    #[arg(long)]
    pub leave_behind: bool,
}

pub(super) async fn run(verb: AuthorityCommand, context: &Context) -> Result<()> {
    match verb {
        AuthorityCommand::Status => status(context).await,
        AuthorityCommand::Rotate(arguments) => rotate(&arguments, context).await,
        AuthorityCommand::End(arguments) => end(&arguments, context).await,
    }
}

async fn status(context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.authority_status().await?;
    context.screen.show(&view, |view| {
        let mut text = format!(
            "CA           number {}, expires {}\nroot         {}\n",
            view.number, view.ends, view.root
        );
        if !view.overlaps {
            return text;
        }
        let since = view.since.as_deref().unwrap_or_default();
        text.push_str(&format!("previous CA  still trusted; the rotation started at {since}\n"));
        for left in &view.left {
            let kind = if left.kind == "operator" { "user" } else { left.kind.as_str() };
            text.push_str(&format!("used by      {kind} {}\n", plain(&left.name)));
        }
        if view.left.is_empty() {
            text.push_str(
                "All known clients use the new CA. To finish, run `strongroom fleet authority \
                 end`.\n",
            );
        }
        text
    })
}

async fn rotate(arguments: &RotateArgs, context: &Context) -> Result<()> {
    let recovery = arguments.recovery.require(context)?;
    let client = context.connect()?;
    let view = client.rotate_authority(&recovery, arguments.keep_root).await?;
    context.screen.show(&view, |view| {
        format!(
            "CA           rotated to number {}\n\
             root         {}\n\n\
             Both CAs are now trusted. Coordinators, agents and users switch automatically within \
             minutes,\n\
             or when they next connect. Check the progress with\n  \
             strongroom fleet authority status\n\
             When all have switched, retire the previous CA with\n  \
             strongroom fleet authority end\n",
            view.number, view.root
        )
    })
}

async fn end(arguments: &EndArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let ended = client.retire_authority(arguments.leave_behind).await?;
    context.screen.show(&serde_json::json!({ "ended": ended }), |_| {
        let text = if ended {
            "Retired the previous CA. Its certificates are no longer trusted.\n"
        } else {
            "There is no previous CA to retire.\n"
        };
        text.to_owned()
    })
}
