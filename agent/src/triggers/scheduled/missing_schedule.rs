//! Detects a configuration that never triggers recurring backups. It is logged and reported as a
//! finding, because the missing backups would otherwise go unnoticed.

use proto::v1;

use crate::config::Config;
use crate::finding_kinds::BACKUPS_NOT_SCHEDULED;

/// Returns whether any source is watched for changes.
pub(super) fn watches_any_source(config: &Config) -> bool {
    config.sources.iter().any(|source| source.settings.is_watched())
}

/// Returns the finding for a configuration that lacks a needed schedule. Unwatched sources are
/// backed up together with watched ones, unless they are expensive to read.
pub(crate) fn finding(config: &Config) -> Option<v1::Finding> {
    let is_costly = config.sources.iter().any(|source| source.settings.is_costly());
    let message = match watches_any_source(config) {
        _ if config.backups.is_some() || config.is_schedule_disabled => return None,
        true if !is_costly => return None,
        _ if is_costly => {
            "the agent has no schedule: Vault, Consul and NeuVector sources are backed up only as \
             often as their interval allows, and command sources only once"
        }
        _ => {
            "no backups will run after the first: the agent has no schedule and does not watch a \
             Kubernetes cluster"
        }
    };
    Some(backup::source::findings::raise(&BACKUPS_NOT_SCHEDULED, "", message))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn schedule_neither_set_nor_disabled_raises_finding() {
        const DIRECTORY: &str = "[[sources]]\nkind = \"directory\"\npath = \"/etc/x\"\n";
        const FOLLOWED: &str = "[[sources]]\nkind = \"kubernetes\"\n";
        const NOT_FOLLOWED: &str = "[[sources]]\nkind = \"kubernetes\"\non_change = false\n";
        let head = "cluster = \"c\"\ncoordinators = [\"a:1\"]\nstate_dir = \"s\"\nrecovery_key = \"r\"\n\
                    [tls]\nca = \"a\"\ncertificate = \"b\"\nkey = \"c\"\n";
        for (tables, expected) in [
            (DIRECTORY.to_owned(), true),
            (NOT_FOLLOWED.to_owned(), true),
            (format!("[backups]\nstale_after_hours = 9\n{DIRECTORY}"), true),
            (format!("[backups]\nschedule = \"0 4 * * *\"\n{DIRECTORY}"), false),
            (format!("[backups]\nschedule = \"Never\"\n{DIRECTORY}"), false),
            (FOLLOWED.to_owned(), false),
            (format!("{FOLLOWED}{DIRECTORY}"), false),
            (format!("{FOLLOWED}[[sources]]\nkind = \"neuvector\"\napi_key_file = \"k\"\n"), true),
        ] {
            let config = Config::parse(Path::new("/agent.toml"), &format!("{head}{tables}"));
            let found = finding(&config.unwrap());
            assert_eq!(found.is_some(), expected, "{tables}");
        }
    }
}
