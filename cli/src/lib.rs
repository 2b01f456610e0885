//! The `strongroom` binary, which runs coordinators and agents and provides all user commands. This
//! crate is only the user interface to the other crates. See `docs/commands.md` for output and exit
//! codes, and `docs/configuration.md` for files.

mod advice;
pub mod args;
pub mod completion;
pub mod config_file;
pub mod context;
pub mod coordinator_files;
pub mod dev;
pub mod enrol_token;
pub mod enrol_tokens;
pub mod enrolling;
pub mod environment;
pub mod error;
pub mod exit_codes;
mod file_kind;
pub mod finding_kinds;
pub mod founding;
pub mod handles;
mod help;
pub mod join_token;
pub mod joining;
pub mod key_files;
mod listing;
pub mod log_file;
mod names;
mod offline_store;
pub mod operator;
pub mod operator_files;
pub mod out_file;
pub mod output;
pub mod owner;
pub mod private_file;
pub mod progress;
mod readers;
pub mod recovery;
pub mod reload;
mod selector;
mod share_entry;
pub mod signals;
pub mod size;
pub mod staging;
mod takes;
pub mod telemetry;
pub mod unit;
pub mod verbs;
pub mod views;
pub mod when;

use args::{Cli, Command};
use context::Context;
use error::Result;
use futures::future::LocalBoxFuture;

/// Runs one command to completion.
pub fn run(mut cli: Cli, context: &Context) -> LocalBoxFuture<'_, Result<()>> {
    // Boxing compiles the future in this crate instead of again in `main`.
    Box::pin(async move {
        let given = std::mem::take(&mut cli.given);
        let done = match verb(cli, context).await {
            Err(error) => Err(advice::follow(error, &given, context).await),
            done => done,
        };
        // Renew the user's certificate after use, unless the fleet is unavailable.
        if !done.as_ref().is_err_and(|error| error.code() == proto_types::Code::Unavailable) {
            context.renew_if_due(done.is_ok()).await;
        }
        done
    })
}

async fn verb(cli: Cli, context: &Context) -> Result<()> {
    match cli.command {
        Command::Coordinator(verb) => verbs::coordinator::run(verb, context).await,
        Command::Fleet(verb) => verbs::fleet::run(verb, context).await,
        Command::Agent(verb) => verbs::agent::run(verb, context).await,
        Command::Key(verb) => verbs::key::run(verb, context).await,
        Command::Cluster(verb) => verbs::cluster::run(verb, context).await,
        Command::Operator(verb) => verbs::operator::run(verb, context).await,
        Command::Pending(verb) => verbs::pending::run(verb, context).await,
        Command::Policy(verb) => verbs::policy::run(verb, context).await,
        Command::Status(arguments) => verbs::status::run(arguments, context).await,
        Command::Backup(verb) => verbs::backup::run(verb, context).await,
        Command::Changes(arguments) => verbs::changes::run(&arguments, context).await,
        Command::Restore(arguments) => verbs::restore::run(*arguments, context).await,
        Command::Source(verb) => verbs::source::run(verb, context).await,
        Command::Vault(verb) => verbs::vault::run(verb, context),
        Command::Consul(verb) => verbs::consul::run(verb, context),
        Command::Neuvector(verb) => verbs::neuvector::run(verb, context),
        Command::Snapshot(verb) => verbs::snapshot::run(verb, context).await,
        Command::Finding(verb) => verbs::finding::run(verb, context).await,
        Command::Explain(arguments) => verbs::explain::run(&arguments, context),
        Command::Audit(verb) => verbs::audit::run(verb, context).await,
        Command::Node(verb) => verbs::node::run(verb, context).await,
        Command::Dev(arguments) => dev::run(arguments, context).await,
        Command::Completion(arguments) => verbs::about::completion(&arguments, context),
        Command::Manual(arguments) => verbs::about::manual(&arguments, context),
        Command::Version => verbs::about::version(context),
    }
}

/// Returns whether the command is a long-running server, which logs its activity.
pub const fn is_server(cli: &Cli) -> bool {
    match &cli.command {
        Command::Coordinator(verb) => verb.runs(),
        Command::Fleet(verb) => verb.runs(),
        Command::Agent(verb) => matches!(verb, verbs::agent::Verb::Run(_)),
        _ => false,
    }
}

/// Returns whether the command is a Kubernetes restore, which mostly sends thousands of small API
/// requests.
pub fn restores_objects(cli: &Cli) -> bool {
    matches!(&cli.command, Command::Restore(arguments) if arguments.is_to_kubernetes())
}
