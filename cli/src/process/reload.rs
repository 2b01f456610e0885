//! Handles SIGHUP in a running server: reopens the log file, checks the config and reloads the
//! certificate. `agent run` applies config changes. Other servers need a restart, so their handler
//! logs whether that restart would succeed.

use std::path::PathBuf;
use std::sync::Arc;

use client::Result;
use proto::input_file::InputLimit;

use crate::process::log_file::{self, ReopenOutcome};

/// Returns the reload handler. `config` is the server's config file, and `check` validates it as
/// startup does.
pub fn handler(
    config: Option<PathBuf>,
    check: impl Fn() -> Result<()> + Send + 'static,
) -> impl Fn() + Send + 'static {
    // A pipe can be read only once, and the server needs its content.
    let config = config.filter(|path| path.is_file());
    let read =
        move || config.as_ref().map(|path| InputLimit::CONFIG.read(path).unwrap_or_default());
    let at_startup = read();
    move || {
        reopen_log();
        match check() {
            Err(error) => tracing::warn!(
                event = "config_refused",
                error = error.cli_message(),
                "configuration is invalid; the server keeps running with its current settings, but would fail to restart"
            ),
            Ok(()) if read() == at_startup => {
                tracing::info!(event = "config_unchanged", "configuration is unchanged");
            }
            Ok(()) => tracing::warn!(
                event = "config_changed",
                "configuration changed and is valid; restart the service (`systemctl restart`) or the pod to apply it"
            ),
        }
        proto::tls::reload::request();
    }
}

/// Returns the reload handler of `agent run`.
pub(crate) fn agent_handler(config: Arc<agent::ConfigFile>) -> impl Fn() + Send + 'static {
    move || {
        reopen_log();
        config.request_reload();
        proto::tls::reload::request();
    }
}

fn reopen_log() {
    match log_file::reopen() {
        Ok(ReopenOutcome::Reopened) => {
            tracing::info!(event = "log_reopened", "reopened the log file")
        }
        Ok(ReopenOutcome::Same | ReopenOutcome::NoFile) => {}
        Err(error) => {
            tracing::warn!(%error, "cannot reopen the log file; still writing to the previous one")
        }
    }
}
