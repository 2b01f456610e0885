//! `strongroom fleet init`: initializes a fleet on the host of its first coordinator.

use std::path::PathBuf;

use backup::text::escape;
use clap::Args;
use client::server::coordinator_files::CONFIG;
use client::server::init::{FleetInitView, InitOptions, find_initialized, initialize_fleet};
use client::{Error, Result};

use crate::commands::control_plane::coordinator::{self, RunArgs};
use crate::context::Context;
use crate::process::systemd::ServerUnit;
use crate::terminal::share_entry::ShareArgs;

/// Arguments of `fleet init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// The recovery.pub file from `strongroom key init`. With --from-snapshot, pass the shares
    /// instead (--share or --shares)
    #[arg(
        long,
        value_name = "FILE",
        env = "STRONGROOM_INIT_RECOVERY_PUB",
        required_unless_present_any = ["recovery_key", "share", "shares"],
        conflicts_with_all = ["recovery_key", "share", "shares"]
    )]
    pub recovery_pub: Option<PathBuf>,
    /// Recovery key, if you saved it as a single file. It takes the place of the shares
    #[arg(
        long,
        value_name = "FILE",
        env = "STRONGROOM_INIT_RECOVERY_KEY",
        conflicts_with_all = ["share", "shares"]
    )]
    pub recovery_key: Option<PathBuf>,
    #[command(flatten)]
    shares: ShareArgs,
    /// Name of the fleet: lowercase letters, digits and hyphens
    #[arg(
        long,
        value_name = "NAME",
        env = "STRONGROOM_INIT_NAME",
        required_unless_present = "from_snapshot"
    )]
    pub name: Option<String>,
    /// Recreate a lost fleet from this coordinator snapshot (see `strongroom snapshot`). The
    /// fleet keeps its ID, name and CA. Run `strongroom snapshot restore` afterwards
    #[arg(
        long,
        value_name = "FILE",
        env = "STRONGROOM_INIT_FROM_SNAPSHOT",
        conflicts_with = "name"
    )]
    pub from_snapshot: Option<PathBuf>,
    /// With --from-snapshot, accept a damaged snapshot if the fleet's ID, name and CA are intact
    #[arg(long)]
    pub partial: bool,
    /// Copy shared settings such as [snapshots], [bucket] and [limits] from a coordinator config,
    /// or from a file with only those sections
    #[arg(long, value_name = "FILE", env = "STRONGROOM_INIT_SETTINGS")]
    pub settings: Option<PathBuf>,
    /// Promote each coordinator that joins to a voter as soon as it has caught up
    #[arg(long, env = "STRONGROOM_INIT_AUTO_PROMOTE")]
    pub auto_promote: bool,
    /// Initial retention policy: a policy file, or `default`. Without a policy, no backup is ever
    /// pruned. Not allowed with --from-snapshot, because the snapshot contains the policies
    #[arg(
        long,
        value_name = "FILE|default",
        env = "STRONGROOM_INIT_POLICY",
        conflicts_with = "from_snapshot"
    )]
    pub policy: Option<PathBuf>,
    /// Directory for the coordinator's files. It must be empty or not exist
    #[arg(long, value_name = "DIR", env = "STRONGROOM_INIT_DIR")]
    pub dir: PathBuf,
    /// Address to listen on
    #[arg(long, value_name = "HOST:PORT", env = "STRONGROOM_INIT_LISTEN")]
    pub listen: String,
    /// Address at which others reach the coordinator [default: the --listen address]
    #[arg(long, value_name = "HOST:PORT", env = "STRONGROOM_INIT_ADVERTISE")]
    pub advertise: Option<String>,
    /// Address on which to serve /metrics over plain HTTP [default: disabled]
    #[arg(long, value_name = "HOST:PORT", env = "STRONGROOM_INIT_METRICS_LISTEN")]
    pub metrics_listen: Option<String>,
    /// Data directory [default: `data` in --dir]
    #[arg(long, value_name = "DIR", env = "STRONGROOM_INIT_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Name of the coordinator [default: coordinator-ID]
    #[arg(long, value_name = "NAME", env = "STRONGROOM_INIT_NODE_NAME")]
    pub node_name: Option<String>,
    /// Name of the first user, who gets the admin role [default: admin; with --from-snapshot,
    /// strongroom picks an unused name such as admin-2]
    #[arg(id = "operator", long = "admin", value_name = "NAME", env = "STRONGROOM_INIT_OPERATOR")]
    pub user: Option<String>,
    /// Initialize the fleet if needed, then run the coordinator. Intended for
    /// containers
    #[arg(long, env = "STRONGROOM_INIT_RUN")]
    pub run: bool,
    /// Also stop when standard input is closed
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,
}

pub(super) async fn run(arguments: InitArgs, context: &Context) -> Result<()> {
    if !arguments.run {
        let view = initialize(arguments, context).await?;
        return context.screen.show(&view, describe);
    }
    let config = arguments.dir.join(CONFIG);
    let stop_with_stdin = arguments.stop_with_stdin;
    if let Some(known) = find_initialized(&arguments.dir, arguments.name.as_deref())? {
        let (node, fleet) = (known.node_id.get(), known.fleet.id);
        tracing::info!(event = "founded", already = true, node, %fleet, "fleet is already initialized");
    } else {
        let view = initialize(arguments, context).await?;
        let (node, fleet, user_dir) =
            (view.node_id, view.fleet_id, escape::path(&view.operator_dir));
        tracing::info!(
            event = "founded",
            already = false,
            node,
            fleet,
            operator_dir = user_dir,
            "fleet initialized"
        );
    }
    coordinator::start(&RunArgs { config: Some(config), stop_with_stdin }, context).await
}

fn describe(view: &FleetInitView) -> String {
    format!(
        "fleet         {} ({})\n\
         coordinator   {} ({}), node {}\n\
         files         {}\n\
         admin user    {}, {}\n\
         recovery key  {}\n\
         retention     {}\n\n\
         Check that the recovery key fingerprint matches yours, then start the \
         coordinator:\n  \
         {}\n\
         Move the admin user's directory to your workstation. To add a coordinator, run:\n  \
         strongroom node token NAME --address HOST:PORT\n\
         To enroll a cluster, run:\n  \
         strongroom cluster enroll NAME\n",
        view.fleet,
        view.fleet_id,
        view.name,
        view.address,
        view.node_id,
        escape::path(&view.directory),
        view.operator,
        escape::path(&view.operator_dir),
        view.recovery_key_fingerprint,
        view.keeps,
        ServerUnit::Coordinator.start_command(&view.config),
    )
}

async fn initialize(arguments: InitArgs, context: &Context) -> Result<FleetInitView> {
    let (key, shares) = (arguments.recovery_key, arguments.shares);
    let options = InitOptions {
        recovery_key: arguments.recovery_pub,
        name: arguments.name,
        from_snapshot: arguments.from_snapshot,
        partial: arguments.partial,
        settings: arguments.settings,
        auto_promote: arguments.auto_promote,
        policy: arguments.policy,
        dir: arguments.dir,
        listen: arguments.listen,
        advertise: arguments.advertise,
        metrics_listen: arguments.metrics_listen,
        data_dir: arguments.data_dir,
        node_name: arguments.node_name,
        operator: arguments.user,
    };
    let load_key = || {
        shares.load_key(key.as_deref(), &context.session)?.ok_or_else(|| {
            Error::usage("missing recovery key: pass --share, --shares or --recovery-key")
        })
    };
    initialize_fleet(options, load_key, &context.session).await
}
