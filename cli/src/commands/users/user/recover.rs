//! `strongroom user recover`: issues new admin credentials when all admins' directories are
//! lost. It requires both a coordinator's files and the recovery key.

use std::path::PathBuf;

use clap::Args;
use client::Result;
use client::access::enrollment::UserEnrollment;
use client::server::admin_recovery;
use coordinator::config::Config;

use crate::commands::flags::key_args::RecoveryArgs;
use crate::context::Context;
use crate::environment;

/// Arguments of `user recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Name of the admin. Existing certificates with this name are revoked
    #[arg(default_value = "admin")]
    pub name: String,
    /// Config file of the coordinator on this host
    #[arg(long, env = "STRONGROOM_CONFIG", value_name = "FILE")]
    pub config: PathBuf,
    #[command(flatten)]
    recovery: RecoveryArgs,
    /// Directory for operator.toml and the credentials. It must be empty or not exist [default: the
    /// --user-dir directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

pub(super) async fn run(arguments: RecoverArgs, context: &Context) -> Result<UserEnrollment> {
    let recovery = arguments.recovery.require(context)?;
    let settings = environment::settings((context.root_command)())?;
    let config = Config::load_with(Some(&arguments.config), settings)?;
    let directory = arguments.dir.map_or_else(|| context.session.user_dir(), Ok)?;
    admin_recovery::recover_admin(&arguments.name, &config, &recovery, &directory, &context.env)
        .await
}
