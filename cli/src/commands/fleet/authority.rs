//! `strongroom fleet authority`: rotates the CA without downtime. The previous root signs its
//! successor, and both are trusted until the previous CA is retired.

use agent::escape::plain;
use bundle::{open_authority, seal_authority};
use clap::{Args, Subcommand};
use client::{Client, Error, Result};
use proto::authority::{EXPIRY_WARNING_MS, IntermediateCa, RootCa};
use proto::v1;
use proto::v1::enrolment_client::EnrolmentClient;
use proto_types::{Code, LogTime};
use serde::Serialize;

use crate::commands::key_args::RecoveryArgs;
use crate::context::Context;
use crate::views;

/// Commands for the fleet's CA.
#[derive(Debug, Subcommand)]
pub enum AuthorityCommand {
    /// Show the current CA and the clients that still depend on the previous one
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

#[derive(Serialize)]
struct PreviousCaClientView {
    kind: String,
    name: String,
}

#[derive(Serialize)]
struct AuthorityStatusView {
    number: u32,
    /// SHA-256 of the root certificate.
    root: String,
    /// Expiry time of the coordinators' intermediate CA.
    ends: String,
    /// Whether the previous CA is still trusted.
    overlaps: bool,
    since: Option<String>,
    /// Principals that still use the previous CA.
    left: Vec<PreviousCaClientView>,
}

#[derive(Serialize)]
struct AuthorityRotatedView {
    number: u32,
    root: String,
    root_stays: bool,
}

pub(super) async fn run(verb: AuthorityCommand, context: &Context) -> Result<()> {
    match verb {
        AuthorityCommand::Status => status(context).await,
        AuthorityCommand::Rotate(arguments) => rotate(&arguments, context).await,
        AuthorityCommand::End(arguments) => end(&arguments, context).await,
    }
}

async fn get_authority(client: &Client) -> Result<v1::GetAuthorityResponse> {
    let said = client.authority().await?;
    if said.root.is_empty() {
        return Err(Error::new(
            Code::InvalidConfig,
            "this fleet's certificates are issued by an external CA",
        )
        .with_remedy("rotate them with the tool that issued them"));
    }
    Ok(said)
}

fn digest(der: &[u8]) -> String {
    hex::encode(proto::authority::certificate_digest(der))
}

async fn status(context: &Context) -> Result<()> {
    let client = context.connect()?;
    let said = get_authority(&client).await?;
    let last = said.former.last();
    let left = said.left.iter().map(|party| {
        let name =
            if party.name.is_empty() { hex::encode(&party.cluster_id) } else { party.name.clone() };
        PreviousCaClientView { kind: party.kind.clone(), name }
    });
    let view = AuthorityStatusView {
        number: said.number,
        root: digest(&said.root),
        ends: views::time(said.ends_ms),
        overlaps: last.is_some_and(|former| !former.ended),
        since: last.map(|former| views::time(former.since_ms)),
        left: left.collect(),
    };
    let ends = LogTime::from_millis(said.ends_ms);
    if ends.millis_since(context.log_now()) < EXPIRY_WARNING_MS {
        context.screen.warn(
            "the CA expires within a year: run `strongroom fleet authority rotate --keep-root`",
        );
    }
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
    let recovery = arguments.recovery.require()?;
    let client = context.connect()?;
    let known = client.key_status(false).await?;
    let said = get_authority(&client).await?;
    if said.former.last().is_some_and(|former| !former.ended) {
        return Err(Error::new(
            Code::Conflict,
            "cannot rotate the CA: the previous CA is still trusted",
        )
        .with_remedy(
            "check which clients use it with `strongroom fleet authority status`, then run \
                 `strongroom fleet authority end`",
        ));
    }
    let (sealed, certificate) = (&known.sealed_root_key, &known.root_certificate);
    if sealed.is_empty() {
        return Err(Error::new(
            Code::PermissionDenied,
            "reading the encrypted root CA key requires the admin role",
        ));
    }
    // Anyone can encrypt their own root key to the recovery key, so check that this is the trusted
    // root.
    client.require_trusted(certificate).await?;
    let names = bundle::read_authority_key_owner(sealed)
        .map_err(|error| Error::new(error.code(), error.to_string()))?;
    recovery.check(names.recovery_key, "the fleet")?;
    let (fleet, random, now) = (client.fleet(), &*context.env.random, context.log_now());
    let key = open_authority(sealed, fleet, certificate, recovery.secret())
        .map_err(|error| Error::new(error.code(), error.to_string()))?;
    let present = RootCa::reopen(certificate, &key)?;
    let number = said.number + 1;

    let before = client.config().chain_above()?;
    let (next, link, sealed) = if arguments.keep_root {
        let next = present.intermediate(fleet, number, now, random)?;
        (next, Vec::new(), sealed.to_vec())
    } else {
        let root = RootCa::create(fleet, number, now, random)?;
        let public = recovery.secret().public();
        let sealed =
            seal_authority(root.key().as_der(), fleet, root.certificate(), &public, random)
                .map_err(|error| Error::new(Code::Internal, error.to_string()))?;
        (root.intermediate(fleet, number, now, random)?, present.link(&root, now, random)?, sealed)
    };
    let next: IntermediateCa = next.with_link(&link, &before)?;
    let request = v1::SucceedAuthorityRequest {
        write_id: Some(client.next_write_id()),
        authority_pem: next.chain().to_owned(),
        authority_key_pem: next.key().to_pem().to_string(),
        link: link.into(),
        sealed_root_key: sealed.into(),
    };
    client
        .call("rotating the CA", |channel| {
            let request = request.clone();
            async move { EnrolmentClient::new(channel).succeed_authority(request).await }
        })
        .await?;
    let view =
        AuthorityRotatedView { number, root: digest(next.root()), root_stays: arguments.keep_root };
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
    // Switch to the new CA first, so that this user is not locked out.
    context.session.sync_authority().await?;
    let request = v1::EndAuthorityRequest {
        write_id: Some(client.next_write_id()),
        force: arguments.leave_behind,
    };
    let ended = client
        .call("retiring the previous CA", |channel| {
            let request = request.clone();
            async move { EnrolmentClient::new(channel).end_authority(request).await }
        })
        .await?
        .ended;
    context.screen.show(&serde_json::json!({ "ended": ended }), |_| {
        let text = if ended {
            "Retired the previous CA. Its certificates are no longer trusted.\n"
        } else {
            "There is no previous CA to retire.\n"
        };
        text.to_owned()
    })
}
