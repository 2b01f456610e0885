//! Handles SIGHUP in a running server: reopens the log file, validates the config and reloads the
//! certificate. Config changes take effect only after a restart, so the handler logs whether that
//! restart would succeed.

use std::path::PathBuf;

use client::Result;
use proto::input_file::InputLimit;

use crate::log_file::{self, ReopenOutcome};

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
    let begun_with = read();
    move || {
        match log_file::reopen() {
            Ok(ReopenOutcome::Reopened) => {
                tracing::info!(event = "log_reopened", "reopened the log file")
            }
            Ok(ReopenOutcome::Same | ReopenOutcome::NoFile) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot reopen the log file; still writing to the previous one")
            }
        }
        match check() {
            Err(error) => tracing::warn!(
                event = "config_refused",
                error = error.message(),
                "configuration is invalid; the server keeps running with its current settings, but would fail to restart"
            ),
            Ok(()) if read() == begun_with => {
                tracing::info!(event = "config_unchanged", "configuration is unchanged");
            }
            Ok(()) => tracing::warn!(
                event = "config_changed",
                "configuration changed and is valid; restart the service to apply it (`systemctl restart`)"
            ),
        }
        proto::reload::request();
    }
}
