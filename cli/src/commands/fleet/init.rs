//! `strongroom fleet init`: initializes a fleet on the host of its first coordinator.

use std::path::{Path, PathBuf};

use ::coordinator::config::{Config, SharedFleetSettings};
use ::coordinator::policy_file::PolicyFile;
use agent::escape;
use clap::Args;
use client::bootstrap_from_snapshot::{self, DEFAULT_ADMIN_NAME};
use client::coordinator_files::{CONFIG, advertised_address};
use client::fleet_bootstrap::{self, FirstNode, FleetSeed, OPERATOR};
use client::staging::StagingDir;
use client::{Error, Result, key_files, policies, snapshots};
use proto_types::Code;
use serde::Serialize;

use crate::commands::coordinator::{self, RunArgs};
use crate::context::Context;
use crate::share_entry::ShareArgs;
use crate::systemd::ServerUnit;

/// Arguments of `fleet init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Public recovery key (recovery.pub) with which all cluster keys are encrypted. With
    /// --from-snapshot, the fleet's CA must be decrypted instead: use --share, or pass a private
    /// recovery key file here
    #[arg(
        long,
        value_name = "FILE",
        env = "STRONGROOM_INIT_RECOVERY_KEY",
        required_unless_present_any = ["share", "shares"],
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
    /// Recreate a fleet that lost all its coordinators, with the ID, name and CA from this
    /// snapshot. Run `strongroom snapshot restore` afterwards
    #[arg(
        long,
        value_name = "FILE",
        env = "STRONGROOM_INIT_FROM_SNAPSHOT",
        conflicts_with = "name"
    )]
    pub from_snapshot: Option<PathBuf>,
    /// Accept a damaged snapshot if its fleet metadata is intact
    #[arg(long)]
    pub partial: bool,
    /// With --from-snapshot, create a test copy while the original fleet is running. Use it to test a
    /// restore on a network that the agents cannot reach. The test fleet reads the original's
    /// bucket, deletes nothing from it and saves no snapshots
    #[arg(long)]
    pub trial: bool,
    /// Copy shared settings such as [snapshots], [bucket] and [limits] from a coordinator config,
    /// or from a file with only those sections
    #[arg(long, value_name = "FILE", env = "STRONGROOM_INIT_SETTINGS")]
    pub settings: Option<PathBuf>,
    /// Initial retention policy: a policy file, or `default`. Without a policy, no backup is ever
    /// pruned. A snapshot contains its own policies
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
    /// Name of the first user, who gets the admin role [default: admin; with --from-snapshot, a
    /// name that the lost fleet did not use, such as admin-2]
    #[arg(long, value_name = "NAME", env = "STRONGROOM_INIT_OPERATOR")]
    pub operator: Option<String>,
    /// Initialize the fleet if needed, then run the coordinator. Intended for
    /// containers
    #[arg(long, env = "STRONGROOM_INIT_RUN")]
    pub run: bool,
    /// Also stop when standard input is closed
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,
}

#[derive(Serialize)]
struct FleetInitView {
    fleet_id: String,
    fleet: String,
    node_id: u64,
    name: String,
    address: String,
    directory: PathBuf,
    config: PathBuf,
    operator: String,
    operator_dir: PathBuf,
    recovery_key_fingerprint: String,
    /// Inherited config sections.
    settings: Vec<String>,
    /// Summary of the retention policy.
    keeps: String,
}

pub(super) async fn run(arguments: InitArgs, context: &Context) -> Result<()> {
    if !arguments.run {
        let view = initialize_fleet(arguments, context).await?;
        return context.screen.show(&view, FleetInitView::describe);
    }
    let config = arguments.dir.join(CONFIG);
    let stop_with_stdin = arguments.stop_with_stdin;
    // An earlier start may have been interrupted after staging all files but before moving them.
    StagingDir::recover(&arguments.dir, CONFIG)?;
    if config.exists() {
        let known = load_existing_config(&config, arguments.name.as_deref())?;
        let (node, fleet) = (known.node_id.get(), known.fleet.id);
        tracing::info!(event = "founded", already = true, node, %fleet, "fleet is already initialized");
    } else {
        let view = initialize_fleet(arguments, context).await?;
        let (node, fleet, operator_dir) =
            (view.node_id, view.fleet_id, escape::path(&view.operator_dir));
        tracing::info!(
            event = "founded",
            already = false,
            node,
            fleet,
            operator_dir,
            "fleet initialized"
        );
    }
    coordinator::start(&RunArgs { config: Some(config), stop_with_stdin }, context).await
}

/// Loads the config of an initialized fleet, as when a container restarts. Fails if it belongs to a
/// fleet with a different name.
fn load_existing_config(path: &Path, name: Option<&str>) -> Result<Config> {
    let config = Config::load(path)?;
    match name {
        Some(name) if name != config.fleet.name => Err(Error::new(
            Code::WrongFleet,
            format!(
                "{} belongs to a coordinator of fleet {}, not {name}",
                escape::path(path),
                config.fleet.name
            ),
        )
        .with_remedy("pass a different --dir for a different fleet")),
        _ => Ok(config),
    }
}

async fn initialize_fleet(arguments: InitArgs, context: &Context) -> Result<FleetInitView> {
    for (what, name) in [
        ("--name", arguments.name.as_ref()),
        ("--node-name", arguments.node_name.as_ref()),
        ("--operator", arguments.operator.as_ref()),
    ] {
        let Some(name) = name else { continue };
        proto_types::check_cluster_name(name)
            .map_err(|error| Error::usage(format!("{what} {name:?}: {error}")))?;
    }
    if arguments.partial && arguments.from_snapshot.is_none() {
        return Err(Error::usage("--partial requires --from-snapshot FILE"));
    }
    if arguments.trial && arguments.from_snapshot.is_none() {
        return Err(Error::usage("--trial requires --from-snapshot FILE"));
    }
    let policy = arguments.policy.as_deref().map(policies::file::read).transpose()?;
    let keeps = describe_retention(
        policy.as_ref().map(|(_, file)| file),
        arguments.from_snapshot.is_some(),
    );
    let address = advertised_address(&arguments.listen, arguments.advertise.as_deref())?;
    let data_dir = arguments
        .data_dir
        .map(|path| std::path::absolute(&path).map_err(|error| Error::io("use", &path, &error)));
    let operator = arguments.operator.as_deref();
    let (seed, id, operator) = match (&arguments.from_snapshot, &arguments.name) {
        (Some(file), _) => {
            let key = arguments.recovery_key.as_deref();
            let recovery = arguments.shares.load_key(key)?.ok_or_else(|| {
                Error::usage("missing recovery key: pass --share, --shares or --recovery-key")
            })?;
            let found =
                snapshots::damage::open(file, arguments.partial, &context.env, &context.screen)
                    .await?;
            let seed = bootstrap_from_snapshot::seed(&found, file, &recovery)?;
            if !arguments.trial {
                bootstrap_from_snapshot::require_lost(&seed, &found, &context.env).await?;
            }
            let id = found.first_node(context.env.clock.now());
            (
                seed,
                id,
                bootstrap_from_snapshot::free_name(operator, |name| found.knows_operator(name)),
            )
        }
        (None, Some(name)) => {
            let public =
                arguments.recovery_key.as_deref().filter(|_| !arguments.shares.are_given());
            let public = public.ok_or_else(|| {
                Error::usage("a new fleet needs only the public recovery key")
                    .with_remedy("pass recovery.pub with --recovery-key, and omit the shares")
            })?;
            let recovery = key_files::recovery_public(public)?;
            let operator = operator.unwrap_or(DEFAULT_ADMIN_NAME).to_owned();
            (FleetSeed::generate(name, recovery, &context.env)?, 1, operator)
        }
        (None, None) => return Err(Error::usage("pass --name or --from-snapshot")),
    };
    let settings = match &arguments.settings {
        Some(file) => SharedFleetSettings::load(file)?,
        None => SharedFleetSettings::default(),
    };
    let node = FirstNode {
        settings: settings.for_trial(arguments.trial),
        policy: policy.map(|(file, _)| file.text),
        id,
        name: arguments.node_name.unwrap_or_else(|| format!("coordinator-{id}")),
        listen: arguments.listen,
        address,
        metrics_listen: arguments.metrics_listen,
        data_dir: data_dir.transpose()?,
        operator,
    };
    fleet_bootstrap::initialize(&seed, &node, &arguments.dir, &context.env)?;
    Ok(FleetInitView {
        fleet_id: seed.id.to_string(),
        fleet: seed.name,
        node_id: node.id,
        name: node.name,
        address: node.address,
        config: arguments.dir.join(CONFIG),
        operator: node.operator,
        operator_dir: arguments.dir.join(OPERATOR),
        directory: arguments.dir,
        recovery_key_fingerprint: seed.recovery.fingerprint().to_string(),
        settings: node.settings.sections(),
        keeps,
    })
}

fn describe_retention(file: Option<&PolicyFile>, is_from_snapshot: bool) -> String {
    let Some(file) = file.filter(|file| !file.policies.list.is_empty()) else {
        return match is_from_snapshot {
            true => "the snapshot's policies, after you restore it".to_owned(),
            false => "all backups are kept until you run `strongroom policy apply`".to_owned(),
        };
    };
    let all = file.policies.list.iter().map(|policy| format!("{} ({})", policy.name, policy.keep));
    let tests = if file.tests() > 0 {
        "; the policy file's tests were skipped because there are no clusters yet"
    } else {
        ""
    };
    format!(
        "{}, time zone {}{tests}",
        all.collect::<Vec<_>>().join(", "),
        file.policies.zone.name()
    )
}

impl FleetInitView {
    fn describe(&self) -> String {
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
            self.fleet,
            self.fleet_id,
            self.name,
            self.address,
            self.node_id,
            escape::path(&self.directory),
            self.operator,
            escape::path(&self.operator_dir),
            self.recovery_key_fingerprint,
            self.keeps,
            ServerUnit::Coordinator.start_command(&self.config),
        )
    }
}
