//! The one binary, `strongroom`: runs coordinators and agents, and does every operator's verb. What
//! it prints and its exit codes are in `docs/commands.md`, its files in `docs/configuration.md`.
//! The work itself is in the packages it calls; here is only what stands between them and a person.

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

/// Runs one verb to its end.
///
/// # Errors
/// Whatever kept it from being done, ready to be printed.
pub fn run(mut cli: Cli, context: &Context) -> LocalBoxFuture<'_, Result<()>> {
    // Boxed, so that all of it is compiled here, and not once more with `main`.
    Box::pin(async move {
        let given = std::mem::take(&mut cli.given);
        let done = match verb(cli, context).await {
            Err(error) => Err(advice::follow(error, &given, context).await),
            done => done,
        };
        // An operator's certificate renews itself when it is used: not by a fleet that is away.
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

/// Whether a command line starts something that runs until it is stopped, and so logs what it
/// does.
#[must_use]
pub const fn is_server(cli: &Cli) -> bool {
    match &cli.command {
        Command::Coordinator(verb) => verb.runs(),
        Command::Fleet(verb) => verb.runs(),
        Command::Agent(verb) => matches!(verb, verbs::agent::Verb::Run(_)),
        _ => false,
    }
}

/// Whether this call sends a Kubernetes API server thousands of small requests, and does little beside.
#[must_use]
pub fn restores_objects(cli: &Cli) -> bool {
    matches!(&cli.command, Command::Restore(arguments) if arguments.is_to_kubernetes())
}
