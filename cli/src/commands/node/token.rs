//! `strongroom node token`: issues a one-time token with which a coordinator joins the fleet.

use clap::Args;
use client::coordinator_files::parse_reachable_address;
use client::join_token::JoinToken;
use client::{Error, Result, datetime};
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::{Code, FleetId, LogTime};
use serde::Serialize;

use super::members;
use crate::context::Context;
use crate::systemd::ServerUnit;

/// Arguments of `node token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Name of the new coordinator: lowercase letters, digits and hyphens
    pub name: String,
    /// Address at which the other coordinators will reach it
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_reachable_address)]
    pub address: String,
    /// Lifetime of the token, such as 90m; at most 24h
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = client::datetime::seconds)]
    pub ttl: u64,
}

#[derive(Serialize)]
struct JoinTokenView {
    token: String,
    name: String,
    address: String,
    expires: String,
    expires_ms: u64,
}

pub(super) async fn create(arguments: TokenArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let root = client.root_pin().await?;
    let status = members::status(&client).await?;
    let fleet = FleetId::from_slice(&status.fleet_id)
        .map_err(|_| Error::new(Code::Internal, "the coordinator's status has no fleet ID"))?;
    // List voters first, because learners are more likely to be removed.
    let (voters, learners): (Vec<_>, Vec<_>) = status.nodes.iter().partition(|node| node.voter);
    let addresses = voters.into_iter().chain(learners).map(|node| node.address.clone());
    let token = JoinToken::generate(fleet, root, addresses, &*context.env.random)?;
    let request = v1::CreateJoinTokenRequest {
        write_id: Some(client.next_write_id()),
        token_hash: token.hash().to_vec().into(),
        name: arguments.name.clone(),
        address: arguments.address.clone(),
        ttl_ms: arguments.ttl.saturating_mul(1000),
    };
    let answer = client
        .call("creating the token", |channel| {
            let request = request.clone();
            async move { FleetClient::new(channel).create_join_token(request).await }
        })
        .await?;
    if answer.root_sha256[..] != root {
        return Err(Error::new(
            Code::WrongFleet,
            "the fleet's root CA certificate differs from the one that you trust",
        )
        .with_remedy(
            "compare the `ca` file in operator.toml with tls/ca.pem on the coordinators",
        ));
    }
    let view = JoinTokenView {
        token: token.to_text().to_string(),
        name: arguments.name,
        address: arguments.address,
        expires: datetime::rfc3339(LogTime::from_millis(answer.expires_ms)),
        expires_ms: answer.expires_ms,
    };
    context.screen.show(&view, |view| {
        format!(
            "Created a one-time token for {} at {}. It expires at {}. On that host, run:\n\n  \
             strongroom coordinator join {} --dir {} --listen {}\n\n\
             Add --metrics-listen HOST:9464 to serve Prometheus metrics.\n\
             Anyone with the token can join as this coordinator, so send it over a secure \
             channel.\n\
             It is not shown again.\n",
            view.name,
            view.address,
            view.expires,
            view.token,
            ServerUnit::Coordinator.directory(),
            view.address
        )
    })
}
