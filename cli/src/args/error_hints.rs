//! Adapts an error's remedy to what the command read: a bucket, a local file or the coordinators.

use std::path::Path;

use backup::text::escape;
use client::connection::{bucket_history, config};
use client::fleet::lookup;
use client::{Config, Error};
use proto_types::Code;

use crate::args::arg_kinds::{ArgValueKind, ClassifiedArg, given_bucket};
use crate::context::Context;

/// Returns `error` with a more specific message or remedy, if the arguments suggest one.
pub(crate) async fn refine_error(
    error: Error,
    given: &[ClassifiedArg],
    context: &Context,
) -> Error {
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
    let archives = given.iter().filter(|arg| arg.takes == ArgValueKind::Archive);
    let is_of_file = archives.flat_map(|arg| &arg.values).any(|path| {
        client.is_none() || error.cli_message().contains(&escape::path(Path::new(path)))
    });
    if is_of_file { error.found_in_file() } else { error }
}
