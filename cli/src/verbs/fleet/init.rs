//! `strongroom fleet init`: founds a fleet on its first host.

use std::path::{Path, PathBuf};

use ::coordinator::config::{Config, Settings};
use ::coordinator::policy_file::PolicyFile;
use agent::shown;
use clap::Args;
use proto_types::Code;
use serde::Serialize;

use super::again::{self, ADMIN};
use crate::context::Context;
use crate::coordinator_files::{CONFIG, advertised};
use crate::error::{CliError, Result};
use crate::founding::{self, FirstNode, FleetSeed, OPERATOR};
use crate::key_files;
use crate::recovery::{Recovery, ShareArgs};
use crate::staging::Staging;
use crate::unit::Server;
use crate::verbs::coordinator::{self, RunArgs};
use crate::verbs::{policy, snapshot};

/// Arguments of `fleet init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// The public recovery key, recovery.pub: what all keys of the fleet are sealed to. With
    /// --from-snapshot the secret one, where it was kept in a file; it opens the fleet's authority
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
    /// What people call the fleet: lower-case letters, digits and hyphens
    #[arg(
        long,
        value_name = "NAME",
        env = "STRONGROOM_INIT_NAME",
        required_unless_present = "from_snapshot"
    )]
    pub name: Option<String>,
    /// Found a fleet again whose coordinators are all lost: under the identity, the name and the
    /// certificate authority that this snapshot has, so that `strongroom snapshot restore` takes it
    #[arg(
        long,
        value_name = "FILE",
        env = "STRONGROOM_INIT_FROM_SNAPSHOT",
        conflicts_with = "name"
    )]
    pub from_snapshot: Option<PathBuf>,
    /// Take a damaged snapshot too, as long as what it says of the fleet is whole
    #[arg(long)]
    pub partial: bool,
    /// Found it although the snapshot's fleet runs: to try a restore out, where no agent of it comes. It reads
    /// that fleet's bucket, deletes nothing there, and saves no snapshots
    #[arg(long)]
    pub trial: bool,
    /// Take over what the fleet's coordinators had in common, [snapshots], [bucket], [limits] and the like,
    /// from a config of one of them, or from a file with such sections alone
    #[arg(long, value_name = "FILE", env = "STRONGROOM_INIT_SETTINGS")]
    pub settings: Option<PathBuf>,
    /// What the fleet keeps: a policy file, or `default`. Without one no point ever goes; a snapshot brings its
    /// own
    #[arg(
        long,
        value_name = "FILE|default",
        env = "STRONGROOM_INIT_POLICY",
        conflicts_with = "from_snapshot"
    )]
    pub policy: Option<PathBuf>,
    /// Directory for the coordinator's files: absent, or empty
    #[arg(long, value_name = "DIR", env = "STRONGROOM_INIT_DIR")]
    pub dir: PathBuf,
    /// Where the coordinator listens
    #[arg(long, value_name = "HOST:PORT", env = "STRONGROOM_INIT_LISTEN")]
    pub listen: String,
    /// Where others reach it [default: as --listen]
    #[arg(long, value_name = "HOST:PORT", env = "STRONGROOM_INIT_ADVERTISE")]
    pub advertise: Option<String>,
    /// Where it serves /metrics, plain HTTP [default: nowhere]
    #[arg(long, value_name = "HOST:PORT", env = "STRONGROOM_INIT_METRICS_LISTEN")]
    pub metrics_listen: Option<String>,
    /// Where it keeps everything [default: data in --dir]
    #[arg(long, value_name = "DIR", env = "STRONGROOM_INIT_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// What people call the coordinator [default: coordinator- and its number]
    #[arg(long, value_name = "NAME", env = "STRONGROOM_INIT_NODE_NAME")]
    pub node_name: Option<String>,
    /// What people call the first operator, whose role is admin [default: admin; with --from-snapshot a name
    /// that nobody had in the lost fleet, such as admin-2]
    #[arg(long, value_name = "NAME", env = "STRONGROOM_INIT_OPERATOR")]
    pub operator: Option<String>,
    /// Run the coordinator afterwards, also when the fleet was founded here before: for containers
    #[arg(long, env = "STRONGROOM_INIT_RUN")]
    pub run: bool,
    /// Also stop when standard input ends
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,
}

#[derive(Serialize)]
struct FoundedView {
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
    /// Sections of the config that were taken over.
    settings: Vec<String>,
    /// What is kept, in words.
    keeps: String,
}

pub(super) async fn run(arguments: InitArgs, context: &Context) -> Result<()> {
    if !arguments.run {
        let view = found(arguments, context).await?;
        return context.screen.show(&view, FoundedView::describe);
    }
    let config = arguments.dir.join(CONFIG);
    let stop_with_stdin = arguments.stop_with_stdin;
    // A start may have been interrupted when everything was made and not yet in its place.
    Staging::recover(&arguments.dir, CONFIG)?;
    if config.exists() {
        let known = founded_before(&config, arguments.name.as_deref())?;
        let (node, fleet) = (known.node_id.get(), known.fleet.id);
        tracing::info!(event = "founded", already = true, node, %fleet, "already founded");
    } else {
        let view = found(arguments, context).await?;
        let (node, fleet, operator_dir) =
            (view.node_id, view.fleet_id, shown::path(&view.operator_dir));
        tracing::info!(event = "founded", already = false, node, fleet, operator_dir, "founded");
    }
    coordinator::start(&RunArgs { config: Some(config), stop_with_stdin }, context).await
}

/// What a container that starts again finds. Nothing is founded in the place of another fleet.
fn founded_before(path: &Path, name: Option<&str>) -> Result<Config> {
    let config = Config::load(path)?;
    match name {
        Some(name) if name != config.fleet.name => Err(CliError::new(
            Code::WrongFleet,
            format!(
                "{} is of a coordinator of the fleet {}, not of {name}",
                shown::path(path),
                config.fleet.name
            ),
        )
        .with_remedy("choose another directory for another fleet")),
        _ => Ok(config),
    }
}

async fn found(arguments: InitArgs, context: &Context) -> Result<FoundedView> {
    for (what, name) in [
        ("--name", arguments.name.as_ref()),
        ("--node-name", arguments.node_name.as_ref()),
        ("--operator", arguments.operator.as_ref()),
    ] {
        let Some(name) = name else { continue };
        proto_types::check_cluster_name(name)
            .map_err(|error| CliError::usage(format!("{what} {name:?}: {error}")))?;
    }
    if arguments.partial && arguments.from_snapshot.is_none() {
        return Err(CliError::usage("--partial is for a snapshot: give --from-snapshot FILE"));
    }
    if arguments.trial && arguments.from_snapshot.is_none() {
        return Err(CliError::usage("--trial is for a snapshot: give --from-snapshot FILE"));
    }
    let policy = arguments.policy.as_deref().map(policy::file::read).transpose()?;
    let keeps = keeps(policy.as_ref().map(|(_, file)| file), arguments.from_snapshot.is_some());
    let address = advertised(&arguments.listen, arguments.advertise.as_deref())?;
    let data_dir = arguments
        .data_dir
        .map(|path| std::path::absolute(&path).map_err(|error| CliError::io("use", &path, &error)));
    let operator = arguments.operator.as_deref();
    let (seed, id, operator) = match (&arguments.from_snapshot, &arguments.name) {
        (Some(file), _) => {
            let key = arguments.recovery_key.as_deref();
            let recovery = Recovery::read(key, &arguments.shares)?
                .ok_or_else(|| CliError::usage("the recovery key is missing"))?;
            let found = snapshot::open(file, arguments.partial, context).await?;
            let seed = again::seed(&found, file, &recovery)?;
            if !arguments.trial {
                again::require_lost(&seed, &found, context).await?;
            }
            let id = found.first_node(context.env.clock.now());
            (seed, id, again::free_name(operator, |name| found.knows_operator(name)))
        }
        (None, Some(name)) => {
            let public =
                arguments.recovery_key.as_deref().filter(|_| !arguments.shares.are_given());
            let public = public.ok_or_else(|| {
                CliError::usage("a new fleet needs only the public half of its recovery key")
                    .with_remedy("give recovery.pub with --recovery-key, and no shares")
            })?;
            let recovery = key_files::recovery_public(public)?;
            let operator = operator.unwrap_or(ADMIN).to_owned();
            (FleetSeed::draw(name, recovery, &context.env)?, 1, operator)
        }
        (None, None) => return Err(CliError::usage("give --name, or --from-snapshot")),
    };
    let settings = match &arguments.settings {
        Some(file) => Settings::load(file)?,
        None => Settings::default(),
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
    founding::found(&seed, &node, &arguments.dir, &context.env)?;
    Ok(FoundedView {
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

fn keeps(file: Option<&PolicyFile>, is_from_snapshot: bool) -> String {
    let Some(file) = file.filter(|file| !file.policies.list.is_empty()) else {
        return match is_from_snapshot {
            true => "what the snapshot's policies say, once it is restored".to_owned(),
            false => "every point, until `strongroom policy apply` says otherwise".to_owned(),
        };
    };
    let all = file.policies.list.iter().map(|policy| format!("{} ({})", policy.name, policy.keep));
    let tests = if file.tests() > 0 { "; its tests need clusters, and were not run" } else { "" };
    format!("{}, days in {}{tests}", all.collect::<Vec<_>>().join(", "), file.policies.zone.name())
}

impl FoundedView {
    fn describe(&self) -> String {
        format!(
            "fleet         {} ({})\ncoordinator   {} ({}), node {}\nfiles         {}\n\
             operator      {}, {}\nrecovery key  {}\nkeeps         {}\n\n\
             Compare the recovery key's fingerprint. Start the coordinator with\n  \
             {}\n\
             and move the operator's directory to where you work. For each further coordinator\n  \
             strongroom node token NAME --address HOST:PORT\n\
             A cluster comes in by\n  strongroom cluster enroll NAME\n",
            self.fleet,
            self.fleet_id,
            self.name,
            self.address,
            self.node_id,
            shown::path(&self.directory),
            self.operator,
            shown::path(&self.operator_dir),
            self.recovery_key_fingerprint,
            self.keeps,
            Server::Coordinator.start(&self.config),
        )
    }
}
