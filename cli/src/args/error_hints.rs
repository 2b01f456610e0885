//! Refines errors using the command's arguments. Detects a file of the wrong kind, a mistyped
//! cluster name, and damage in a local file that coordinators cannot repair.
//!
//! This runs only after a command has failed, so it never rejects input that would work.

use std::path::Path;

use backup::text::escape;
use client::connection::{bucket_history, config};
use client::fleet::lookup;
use client::{Config, Error};
use proto_types::{BackupId, Code};

use crate::args::arg_kinds::{ArgValueKind, ClassifiedArg, given_bucket};
use crate::args::file_kind::{self, FileKind};
use crate::context::Context;

/// Returns `error` with a more specific message or remedy, if the arguments suggest one.
pub(crate) async fn refine_error(
    error: Error,
    given: &[ClassifiedArg],
    context: &Context,
) -> Error {
    if let Some(wrong) = wrong_file(&error, given) {
        return wrong;
    }
    if let Some(url) = given_bucket(given) {
        let error = error.found_in_bucket_at(url, context.bucket_at);
        return bucket_history::advise(error, url, context.bucket_at, &context.env).await;
    }
    let client = context.session.last_connection();
    let error = match &client {
        Some(client) => lookup::with_cluster_names(client, error).await,
        None => error,
    };
    // A failed handshake has no remedy. The certificate may have expired. An SSO session may also
    // have outlived its CA, because it is never renewed.
    if matches!(error.code(), Code::Unauthenticated | Code::WrongFleet)
        && client.is_some()
        && error.cli_remedy().is_none()
        && let Ok(saved) = context.session.user_dir().and_then(|it| Config::load(&it))
        && let Ok(user) = saved.user()
    {
        if error.code() == Code::WrongFleet && user.is_sso() {
            return error.with_remedy(
                "if the fleet's CA was rotated, log in again with `strongroom login --sso`",
            );
        }
        if error.code() == Code::Unauthenticated && user.expires < context.log_now() {
            let login = saved.recovery_login(&context.fleet_args());
            return error.with_remedy(config::login_remedy(&user.name, user.role, login));
        }
    }
    if error.code() == Code::ClusterNotFound
        && let Some(client) = &client
        && let Ok(Ok(clusters)) =
            tokio::time::timeout(lookup::LOOKUP_TIMEOUT, lookup::clusters(client)).await
    {
        let known: Vec<&str> = clusters.iter().map(|cluster| cluster.name.as_str()).collect();
        return match suggest_cluster(given, &known) {
            Some(meant) => {
                let usual = Code::ClusterNotFound.remedy();
                error.with_remedy(format!("did you mean {meant}? {usual}"))
            }
            None => error,
        };
    }
    let is_of_file = files(given).any(|(_, kinds, path)| {
        kinds.iter().any(|kind| matches!(kind, FileKind::Export | FileKind::Snapshot))
            && (client.is_none() || mentions_path(&error, path))
    });
    if is_of_file { error.found_in_file() } else { error }
}

/// Yields each file argument with its option and the file kinds that the option accepts.
fn files(
    given: &[ClassifiedArg],
) -> impl Iterator<Item = (&ClassifiedArg, &'static [FileKind], &Path)> {
    let of_files = given.iter().filter_map(|given| match given.takes {
        ArgValueKind::File(kinds) => Some((given, kinds)),
        _ => None,
    });
    of_files.flat_map(|(given, kinds)| {
        given.values.iter().map(move |value| (given, kinds, Path::new(value)))
    })
}

fn mentions_path(error: &Error, path: &Path) -> bool {
    error.cli_message().contains(&escape::path(path))
}

/// Returns a replacement error if `error` concerns a file that is clearly of the wrong kind.
fn wrong_file(error: &Error, all: &[ClassifiedArg]) -> Option<Error> {
    files(all).filter(|(_, _, path)| mentions_path(error, path)).find_map(|(given, kinds, path)| {
        let (wanted, found) = (kinds[0], file_kind::detect(path));
        let actual = *found.first().filter(|_| found.iter().all(|actual| !kinds.contains(actual)))?;
        // Any text file could be an invalid config or a modified audit log.
        let may_be_it = error.code() != Code::Damaged || wanted == FileKind::Audit;
        if actual == FileKind::Text && may_be_it {
            return None;
        }
        let code = match error.code() {
            Code::Damaged | Code::WrongKey | Code::KeyMissing | Code::KeyTooShort
                if wanted.is_key() =>
            {
                Code::WrongKey
            }
            Code::Damaged | Code::LocalIo | Code::InvalidArgument => Code::InvalidArgument,
            Code::InvalidConfig => Code::InvalidConfig,
            _ => return None,
        };
        let (what, source) = wanted.description();
        let option = given.option.as_ref().map(|option| format!("{option}: ")).unwrap_or_default();
        let takes_it =
            |other: &&ClassifiedArg| matches!(other.takes, ArgValueKind::File(expected) if expected[0] == actual);
        let other = all.iter().find(takes_it).and_then(|other| other.option.as_ref());
        let other =
            other.map(|other| format!("; this file belongs with {other}")).unwrap_or_default();
        let message =
            format!("{option}{} is {}, not {what}", escape::path(path), actual.description().0);
        Some(Error::new(code, message).with_remedy(format!("pass {source}{other}")))
    })
}

/// Returns the known cluster name that is closest to an unknown one in the arguments.
fn suggest_cluster<'k>(given: &[ClassifiedArg], known: &[&'k str]) -> Option<&'k str> {
    let named = given
        .iter()
        .filter(|given| matches!(given.takes, ArgValueKind::Cluster | ArgValueKind::Backup));
    let values = named.flat_map(|given| &given.values).filter_map(|value| value.to_str());
    let names = values.flat_map(|value| value.split(',')).map(BackupId::cluster_of);
    names
        .filter(|name| !known.contains(name))
        .find_map(|name| backup::closest_match(&name.to_lowercase(), known.iter().copied()))
}
