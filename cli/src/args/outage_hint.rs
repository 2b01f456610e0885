//! Recommends the command that reads the bucket when the coordinators or the SSO provider are down.

use std::ffi::OsString;

use client::connection::config::LastBucket;
use client::{Config, Error};
use proto_types::Code;

use super::{Cli, Command, ParseOutcome, parse};
use crate::context::Context;

/// Adds that command to the remedy, if `error` is such an outage of the command line `arguments`.
pub fn with_bucket_command(error: Error, arguments: &[OsString], context: &Context) -> Error {
    let Ok(directory) = context.session.user_dir() else { return error };
    let Some(bucket) = LastBucket::load(&directory) else { return error };
    let ParseOutcome::Run(cli) = parse(arguments.to_vec()) else { return error };
    let remedy = error.cli_remedy().unwrap_or_default();
    let is_default = remedy == error.code().remedy();
    // Other commands also contact other servers, whose failures have their own remedies.
    let is_of_fleet = is_default || matches!(cli.command, Command::Login(_) | Command::Status(_));
    let first_step = match error.code() {
        Code::Unavailable if is_default => {
            "check with `strongroom status` that a quorum of coordinators is running"
        }
        Code::Unavailable | Code::DeadlineExceeded if is_of_fleet => remedy,
        Code::SsoUnavailable => remedy,
        Code::Unauthenticated => match Config::load(&directory).and_then(|config| config.user()) {
            Ok(user) if user.is_sso() && user.expires < context.env.clock.now() => remedy,
            _ => return error,
        },
        _ => return error,
    };
    let Some(command) = bucket_command(&bucket, &cli, arguments, context) else { return error };
    let remedy = format!(
        "{first_step}. With --from and your own bucket credentials, you can list and restore backups \
         without the coordinators or SSO:\n    {command}"
    );
    error.with_remedy(remedy)
}

/// Returns the user's command with `--from`, or `backup list` if that command cannot read a bucket.
fn bucket_command(
    bucket: &LastBucket,
    cli: &Cli,
    arguments: &[OsString],
    context: &Context,
) -> Option<String> {
    let from = cli.given_args.iter().find(|arg| arg.option.as_deref() == Some("--from"));
    match cli.command {
        Command::Login(_) | Command::Status(_) | Command::Cluster(_) | Command::Ui(_) => {}
        Command::Backup(_)
        | Command::Restore(_)
        | Command::Open(_)
        | Command::Find(_)
        | Command::Changes(_)
            if from?.values.is_empty() =>
        {
            let words = arguments.iter().map(|arg| arg.to_str().map(str::to_owned));
            let words: Vec<String> = words.collect::<Option<_>>()?;
            if let ParseOutcome::Run(_) = parse(bucket.add_flag(&words).into_iter().map(Into::into))
            {
                return bucket.command(&words[1..]);
            }
        }
        _ => return None,
    }
    bucket.command(&[context.fleet_args(), vec!["backup".to_owned(), "list".to_owned()]].concat())
}
