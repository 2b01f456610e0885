//! Reads the `STRONGROOM_*` environment variables, which set CLI options and coordinator config
//! keys. Servers reject unknown variables, so that a mistyped setting is not silently ignored.

use std::collections::BTreeSet;

use clap::Command;
use client::{Error, Result};
use coordinator::config::environment::{PREFIX, is_service_link};
use proto_types::Code;

use crate::terminal::identity::IDENTITY_VARIABLE;

const ENV_PREFIX: &str = "STRONGROOM_";

/// Returns the variables that set coordinator config keys. `root` defines the variables that set
/// flags.
///
/// # Errors
/// Returns `INVALID_CONFIG` for an unknown `STRONGROOM_*` variable. The error omits its value.
pub fn settings(root: Command) -> Result<Vec<(String, String)>> {
    let text = |value: std::ffi::OsString| value.into_string().ok();
    let all = std::env::vars_os().filter_map(|(name, value)| Some((text(name)?, text(value)?)));
    select_settings(all, root)
}

fn select_settings(
    variables: impl IntoIterator<Item = (String, String)>,
    root: Command,
) -> Result<Vec<(String, String)>> {
    let known = cli_variables(root);
    let mut settings = Vec::new();
    for (name, value) in variables {
        let is_set = name.starts_with(ENV_PREFIX) && !value.is_empty();
        if !is_set || known.contains(&name) || is_service_link(&name, &value) {
            continue;
        }
        if !name.starts_with(PREFIX) {
            return Err(Error::new(
                Code::InvalidConfig,
                format!("unknown environment variable {name}"),
            )
            .with_remedy(format!(
                "correct the name or unset it; variables that set keys of coordinator.toml start with {PREFIX}"
            )));
        }
        settings.push((name, value));
    }
    Ok(settings)
}

/// Returns the names of all variables that set a command-line option.
fn cli_variables(root: Command) -> BTreeSet<String> {
    let mut known = BTreeSet::from([IDENTITY_VARIABLE.to_owned()]);
    let mut commands = vec![root];
    while let Some(command) = commands.pop() {
        let names = command.get_arguments().filter_map(|argument| argument.get_env());
        known.extend(names.map(|name| name.to_string_lossy().into_owned()));
        commands.extend(command.get_subcommands().cloned());
    }
    known
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    fn all(names: &[&str]) -> Result<Vec<(String, String)>> {
        select_settings(
            names.iter().map(|name| ((*name).to_owned(), "1".to_owned())),
            Cli::command(),
        )
    }

    #[test]
    fn config_rejects_unknown_environment_variables() {
        let found = all(&[
            "PATH",
            "STRONGROOM_OUTPUT",
            "STRONGROOM_USER_DIR",
            "STRONGROOM_JOIN_TOKEN_FILE",
            "STRONGROOM_SERVICE_HOST",
            "STRONGROOM_COORDINATOR_RAFT__HEARTBEAT_MS",
        ]);
        let names: Vec<_> = found.unwrap().into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["STRONGROOM_COORDINATOR_RAFT__HEARTBEAT_MS"]);
        let refused = all(&["STRONGROOM_RAFT__HEARTBEAT_MS"]).unwrap_err();
        assert_eq!(refused.code(), Code::InvalidConfig);
        assert!(refused.message().contains("STRONGROOM_RAFT__HEARTBEAT_MS"));
        let empty = ("STRONGROOM_RAFT__HEARTBEAT_MS".to_owned(), String::new());
        assert_eq!(select_settings([empty], Cli::command()).unwrap(), [], "as good as not set");
    }
}
