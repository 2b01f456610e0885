//! `strongroom node token`: issues a one-time token with which a coordinator joins the fleet.

use clap::Args;
use client::Result;
use client::server::coordinator_files::parse_reachable_address;

use crate::context::Context;
use crate::process::systemd::ServerUnit;

/// Arguments of `node token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Name of the new coordinator: lowercase letters, digits and hyphens
    pub name: String,
    /// Address at which the other coordinators will reach it
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_reachable_address)]
    pub address: String,
    /// Lifetime of the token, such as 90m; at most 24h
    #[arg(long = "expires", value_name = "TIME", default_value = "1h", value_parser = client::datetime::seconds)]
    pub ttl: u64,
}

pub(super) async fn create(arguments: TokenArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.create_join_token(&arguments.name, &arguments.address, arguments.ttl).await?;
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
