//! What the options of each verb take: a cluster, a point, or a kind of file. Completion offers by it, and advice
//! looks by it at what was given.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command};

use crate::file_kind::FileKind;

/// What a value of an option is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Takes {
    /// The name of a cluster that is there.
    Cluster,
    /// `CLUSTER@NUMBER`.
    Point,
    /// A finding's kind.
    Finding,
    /// That, or an error code.
    FindingOrCode,
    /// A file that is read, of one of these kinds: the first is what people are told.
    File(&'static [FileKind]),
}

/// What an option of a verb takes, as `backup show` and `kek`. Files of Vault, Consul and NeuVector are told
/// apart by those who read them.
pub(crate) fn of(verb: &str, option: &Arg) -> Option<Takes> {
    use FileKind as K;
    let group = verb.split(' ').next().unwrap_or_default();
    let file = |kinds| Some(Takes::File(kinds));
    match (group, verb, option.get_id().as_str()) {
        // Of clusters that are not there yet.
        (_, "cluster register" | "cluster enroll", "name")
        | (_, "cluster approve" | "cluster reject", "cluster") => None,
        (_, "backup export", "cluster") | (_, _, "point") => Some(Takes::Point),
        (_, "restore", "operands") => Some(Takes::Point),
        (_, "backup diff", "old" | "new") => Some(Takes::Point),
        (_, _, "cluster" | "cluster_name") | ("cluster", _, "name") => Some(Takes::Cluster),
        ("finding", _, "kind") => Some(Takes::Finding),
        ("explain", _, "word") => Some(Takes::FindingOrCode),
        (_, _, "kek") => file(&[K::Kek]),
        (_, _, "signing_key") => file(&[K::SigningKey]),
        (_, _, "share") => file(&[K::Share]),
        (_, _, "recovery_pub") | ("cluster", _, "recovery_key") => file(&[K::RecoveryPublic]),
        (_, "operator add", "recovery_key") => file(&[K::RecoveryPublic]),
        (_, "fleet init", "recovery_key") => file(&[K::RecoveryPublic, K::RecoveryKey]),
        (_, _, "recovery_key") => file(&[K::RecoveryKey]),
        (_, _, "from") => file(&[K::Export]),
        (_, "key verify", "file") => file(&[K::Export, K::Bundle]),
        (_, "key verify", "wraps") => file(&[K::Bundle]),
        (_, "snapshot inspect" | "snapshot restore", "file") | (_, _, "from_snapshot") => {
            file(&[K::Snapshot])
        }
        (_, "audit list" | "audit verify", "file" | "continues") => file(&[K::Audit, K::Snapshot]),
        ("agent" | "backup", _, "config") => file(&[K::AgentConfig]),
        (_, _, "config" | "settings") => file(&[K::CoordinatorConfig]),
        (_, _, "token_file") => file(&[K::Token]),
        (_, _, "kubeconfig") => file(&[K::Kubeconfig]),
        (_, _, "policy") | ("policy", _, "file") => file(&[K::Policy]),
        (_, "cluster enroll", "file") => file(&[K::ClusterList]),
        _ => None,
    }
}

/// An option of the verb that runs.
#[derive(Debug, Clone)]
pub(crate) struct Given {
    /// As `--kek`; none for what stands by its place.
    pub(crate) option: Option<String>,
    pub(crate) takes: Takes,
    /// None where it was not given.
    pub(crate) values: Vec<OsString>,
}

/// The options of the verb that a command line names, of which it is known what they take.
pub(crate) fn given(mut command: &Command, mut matches: &ArgMatches) -> Vec<Given> {
    let mut words = Vec::new();
    while let Some((word, inner)) = matches.subcommand()
        && let Some(verb) = command.find_subcommand(word)
    {
        words.push(word);
        (command, matches) = (verb, inner);
    }
    let verb = words.join(" ");
    let given = |option: &Arg| {
        let takes = of(&verb, option)?;
        let values = matches.get_raw(option.get_id().as_str()).into_iter().flatten();
        let values = values.map(OsString::from).collect();
        Some(Given { option: option.get_long().map(|long| format!("--{long}")), takes, values })
    };
    command.get_arguments().filter_map(given).collect()
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, ValueHint};

    use super::*;

    fn unknown(command: &Command, verb: &str, found: &mut Vec<String>) {
        let places = [
            "operator_dir",
            "dir",
            "data_dir",
            "data",
            "source",
            "operator",
            "offline",
            "bundles_from",
            "keys",
            "socket",
        ];
        let written =
            ["out", "to", "restore_to", "safety_dir", "keys_to", "seed_file", "new_seed_file"];
        let writers = ["snapshot save", "snapshot fetch", "audit export"];
        for option in command.get_arguments() {
            let id = option.get_id().as_str();
            let is_foreign = |name: &str| verb.starts_with(name) || id.starts_with(name);
            let is_written = written.contains(&id) || (writers.contains(&verb) && id == "file");
            let is_other = is_written
                || places.contains(&id)
                || ["vault", "consul", "neuvector"].into_iter().any(is_foreign);
            let is_read = option.get_value_hint() == ValueHint::AnyPath && !is_other;
            if is_read && !matches!(of(verb, option), Some(Takes::File(_))) {
                found.push(format!("{verb}: {id}"));
            }
        }
        for inner in command.get_subcommands() {
            unknown(inner, format!("{verb} {}", inner.get_name()).trim(), found);
        }
    }

    #[test]
    fn of_every_file_that_a_verb_reads_it_is_known_what_it_should_be() {
        let mut found = Vec::new();
        unknown(&crate::args::Cli::command(), "", &mut found);
        assert!(found.is_empty(), "{found:?}");
    }
}
