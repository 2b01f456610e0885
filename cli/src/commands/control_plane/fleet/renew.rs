//! `strongroom fleet renew`: renews the expired certificates of a coordinator and a user on the
//! coordinator's host. It needs no running coordinator.

use std::path::PathBuf;

use backup::text::escape;
use clap::Args;
use client::server::offline_renewal;
use client::{Error, Result};
use coordinator::config::Config;
use proto_types::Code;

use crate::context::Context;
use crate::environment;
use crate::terminal::share_entry::ShareArgs;

/// Arguments of `fleet renew`.
#[derive(Debug, Args)]
pub struct RenewArgs {
    /// Coordinator config file
    #[arg(long, env = "STRONGROOM_CONFIG", value_name = "FILE")]
    pub config: PathBuf,
    /// Private recovery key file. Pass it to also renew the coordinators' intermediate CA. This
    /// is needed if that CA has expired or expires within a year
    #[arg(long, value_name = "FILE", conflicts_with_all = ["share", "shares"])]
    pub recovery_key: Option<PathBuf>,
    #[command(flatten)]
    shares: ShareArgs,
    /// Also renew the user certificate in this directory
    #[arg(id = "operator", long = "renew-user", value_name = "DIR")]
    pub user_dir: Option<PathBuf>,
}

pub(super) fn run(arguments: &RenewArgs, context: &Context) -> Result<()> {
    let settings = environment::settings((context.root_command)())?;
    let config = Config::load_with(Some(&arguments.config), settings)?;
    let files = config.authority.as_ref().ok_or_else(|| {
        Error::new(
            Code::InvalidConfig,
            format!("{} has no [authority] section", escape::path(&arguments.config)),
        )
        .with_remedy("this fleet uses an external CA: renew its certificates there")
    })?;
    let recovery =
        arguments.shares.load_key(arguments.recovery_key.as_deref(), &context.session)?;
    let user_dir = arguments.user_dir.as_deref();
    let view = offline_renewal::renew(
        &config,
        files,
        recovery.as_ref(),
        user_dir,
        &context.env,
        &context.screen,
    )?;
    context.screen.show(&view, |view| {
        let authority = if view.authority_renewed { "renewed, " } else { "" };
        let user = view.operator.as_ref().map(|name| format!("user         {name}\n"));
        format!(
            "coordinator  {}, expires {}\n\
             CA           {authority}expires {}\n\
             {}Start or restart the coordinator to use the new certificates.\n",
            view.node_id,
            view.certificate_ends,
            view.authority_ends,
            user.unwrap_or_default()
        )
    })
}
