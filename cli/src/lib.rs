//! The `strongroom` binary, which runs coordinators and agents and provides all user commands. This
//! crate is only the user interface to the other crates. See `docs/commands.md` for output and exit
//! codes, and `docs/configuration.md` for files.

pub mod args;
pub mod commands;
pub mod completion;
pub mod context;
pub mod dev;
pub mod embedded;
pub mod environment;
pub mod error;
pub mod exit_codes;
pub mod finding_kinds;
pub mod global_args;
pub mod output;
pub mod process;
mod terminal;
pub mod views;

use args::arg_kinds::{ClassifiedArg, with_bucket_time};
use args::{Cli, Command};
use client::{Error, Result};
use commands::agent::AgentCommand;
use commands::control_plane::fleet::FleetCommand;
use context::Context;
use futures::future::LocalBoxFuture;
use terminal::identity::{self, IDENTITY_FLAG};

/// Runs one command to completion.
pub fn run(mut cli: Cli, context: &Context) -> LocalBoxFuture<'_, Result<()>> {
    // Boxing compiles the future in this crate instead of again in `main`.
    let is_wide = cli.global.output == global_args::Format::Wide;
    Box::pin(output::WIDE_OUTPUT.scope(is_wide, async move {
        client::restore::remove_expired_journals(&context.session);
        let given_args = std::mem::take(&mut cli.given_args);
        let command = client::restore::CommandLine::new(std::mem::take(&mut cli.words));
        let context = &with_bucket_time(context, &given_args)?;
        let dispatched = match with_identities(context, &given_args) {
            Ok(context) => dispatch(cli, &context).await,
            Err(error) => Err(error),
        };
        let done = match dispatched {
            Err(error) => Err(args::error_hints::refine_error(
                error.for_reader(&command),
                &given_args,
                context,
            )
            .await),
            done => done,
        };
        let release = terminal::observer::release_leases(context.session.read_leases());
        // Renew the user's certificate after use, unless the fleet is unavailable.
        let renew = Box::pin(async {
            if !done.as_ref().is_err_and(|error| error.code() == proto_types::Code::Unavailable) {
                context.session.renew_if_due(done.is_ok()).await;
            }
        });
        futures::future::join(release, renew).await;
        done
    }))
}

/// Gives the session the identities that decrypt the command's shares and personal key.
fn with_identities(context: &Context, given: &[ClassifiedArg]) -> Result<Context> {
    let flags = given.iter().filter(|arg| arg.option.as_deref() == Some(IDENTITY_FLAG));
    let files = flags.flat_map(|arg| &arg.values).map(std::path::PathBuf::from).collect();
    let identities = identity::select(files, context.home.as_deref(), &context.screen)?;
    Ok(Context { session: context.session.clone().with_identities(identities), ..context.clone() })
}

async fn dispatch(cli: Cli, context: &Context) -> Result<()> {
    match cli.command {
        Command::Coordinator(verb) => {
            commands::control_plane::coordinator::run(verb, context).await
        }
        Command::Fleet(verb) => commands::control_plane::fleet::run(verb, context).await,
        Command::Agent(verb) => commands::agent::run(verb, context).await,
        Command::Key(verb) => commands::key::run(verb, context).await,
        Command::Cluster(verb) => commands::cluster::run(verb, context).await,
        Command::Login(arguments) => commands::users::login::run(arguments, context).await,
        Command::User(verb) => commands::users::user::run(verb, context).await,
        Command::Access(command) => commands::users::access::run(command, context).await,
        Command::Pending(verb) => commands::fleet_tasks::pending::run(verb, context).await,
        Command::Policy(verb) => commands::policy::run(verb, context).await,
        Command::Status(arguments) => commands::status::run(arguments, context).await,
        Command::Checklist(arguments) => {
            commands::fleet_tasks::checklist::run(arguments, context).await
        }
        Command::Ui(arguments) => commands::ui::run(arguments, context).await,
        Command::Report(arguments) => commands::fleet_tasks::report::run(&arguments, context).await,
        Command::Backup(verb) => commands::backup::run(verb, context).await,
        Command::Drill(arguments) => commands::fleet_tasks::drill::run(*arguments, context).await,
        Command::Task(command) => commands::fleet_tasks::task::run(command, context).await,
        Command::Find(arguments) => commands::find::run(&arguments, context).await,
        Command::History(arguments) => commands::backup::history::run(&arguments, context).await,
        Command::Changes(arguments) => commands::changes::run(&arguments, context).await,
        Command::Restore(arguments) => {
            commands::restore::run(*arguments, args::parse_restore, context).await
        }
        Command::Open(arguments) => Box::pin(commands::open::run(&arguments, context)).await,
        Command::Undo(arguments) => commands::undo::run(arguments, context).await,
        Command::Volumes(arguments) => commands::volumes::run(arguments, context).await,
        Command::Source(verb) => commands::backup_sources::source::run(verb, context).await,
        Command::Vault(verb) => Box::pin(commands::backup_sources::vault::run(verb, context)).await,
        Command::Consul(verb) => {
            Box::pin(commands::backup_sources::consul::run(verb, context)).await
        }
        Command::Neuvector(verb) => commands::backup_sources::neuvector::run(verb, context),
        Command::Snapshot(verb) => commands::control_plane::snapshot::run(verb, context).await,
        Command::Finding(verb) => commands::finding::run(verb, context).await,
        Command::Explain(arguments) => commands::explain::run(&arguments, context),
        Command::Audit(verb) => commands::users::audit::run(verb, context).await,
        Command::Node(verb) => commands::control_plane::node::run(verb, context).await,
        Command::Dev(arguments) => dev::run(arguments, context).await,
        Command::Completion(arguments) => commands::about::completion(&arguments, context),
        Command::Manual(arguments) => commands::about::manual(&arguments, context),
        Command::Version => commands::about::version(context),
    }
}

/// Refuses the commands that run a server or set up its host, unless this system `runs_servers`.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` for such a command.
pub fn check_platform(cli: &Cli, runs_servers: bool) -> Result<()> {
    let needs_server_host = match &cli.command {
        Command::Coordinator(_) | Command::Dev(_) => true,
        Command::Agent(verb) => !matches!(verb, AgentCommand::Rbac(_) | AgentCommand::Keys(_)),
        Command::Fleet(FleetCommand::Init(_) | FleetCommand::Renew(_)) => true,
        Command::Fleet(FleetCommand::Recover(arguments)) => arguments.dir.is_some(),
        _ => false,
    };
    if runs_servers || !needs_server_host {
        return Ok(());
    }
    Err(Error::usage("this command needs Linux, because coordinators and agents run only there")
        .with_remedy("run it on a Linux host, or deploy the servers with the Helm charts"))
}

/// Returns whether the command is a long-running server, which logs its activity.
pub const fn is_server(cli: &Cli) -> bool {
    match &cli.command {
        Command::Coordinator(verb) => verb.is_server(),
        Command::Fleet(verb) => verb.is_server(),
        Command::Agent(verb) => verb.is_server(),
        _ => false,
    }
}

/// Returns whether the command reads all of a cluster's backups, on many threads.
pub const fn reads_history(cli: &Cli) -> bool {
    matches!(
        cli.command,
        Command::Changes(_) | Command::Find(_) | Command::History(_) | Command::Ui(_)
    )
}

/// Returns whether the command is a Kubernetes restore, which mostly sends thousands of small API
/// requests.
pub fn restores_objects(cli: &Cli) -> bool {
    matches!(&cli.command, Command::Restore(arguments) if arguments.is_to_kubernetes())
}
