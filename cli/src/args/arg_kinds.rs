//! Classifies each command's arguments by the kind of value they take: a cluster, a backup, a
//! finding or a file. Shell completion and error hints use this.

use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, ArgMatches, Command};
use client::datetime::TimeArgumentUsage;
use client::{Error, Result};

use crate::args::file_kind::FileKind;
use crate::commands::flags::bucket_args::bucket_url;
use crate::context::Context;

/// The kind of value that an argument takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ArgValueKind {
    /// The name of an existing cluster.
    Cluster,
    /// A backup ID, `CLUSTER@NUMBER`.
    Backup,
    /// The time at which the bucket in `--from` is read.
    BucketTime,
    /// A finding kind.
    Finding,
    /// A finding kind or an error code.
    FindingOrCode,
    /// An input file of one of these kinds. Messages name the first kind.
    File(&'static [FileKind]),
}

/// Returns the value kind of a command's argument, such as `kek` of `backup show`. Vault, Consul
/// and NeuVector files are classified by the code that reads them.
pub(crate) fn value_kind(verb: &str, option: &Arg) -> Option<ArgValueKind> {
    use FileKind as K;
    let group = verb.split(' ').next().unwrap_or_default();
    let file = |kinds| Some(ArgValueKind::File(kinds));
    match (group, verb, option.get_id().as_str()) {
        // These name clusters that do not exist yet.
        (_, "cluster register" | "cluster enroll", "name")
        | (_, "cluster approve" | "cluster reject", "cluster") => None,
        (_, "backup export", "cluster") | (_, _, "point") => Some(ArgValueKind::Backup),
        (_, "restore", "operands") => Some(ArgValueKind::Backup),
        (_, "backup diff", "old" | "new") => Some(ArgValueKind::Backup),
        (_, _, "cluster" | "cluster_name") | ("cluster", _, "name") => Some(ArgValueKind::Cluster),
        ("finding", _, "kind") => Some(ArgValueKind::Finding),
        ("explain", _, "word") => Some(ArgValueKind::FindingOrCode),
        (_, _, "kek") => file(&[K::Kek]),
        (_, _, "signing_key") => file(&[K::SigningKey]),
        (_, _, "share") => file(&[K::Share, K::Age]),
        (_, _, "identity") => file(&[K::Identity, K::Age]),
        (_, "cluster enroll" | "fleet init", "recovery_key") => {
            file(&[K::RecoveryPublic, K::RecoveryKey])
        }
        (_, _, "recovery_pub") | ("cluster", _, "recovery_key") => file(&[K::RecoveryPublic]),
        (_, "user add" | "user profile", "recovery_key") => file(&[K::RecoveryPublic]),
        (_, _, "recovery_key") => file(&[K::RecoveryKey]),
        (_, "fleet recover", "from" | "bucket_at") => None,
        (_, _, "bucket_at") => Some(ArgValueKind::BucketTime),
        (_, "fleet recover", "snapshot") => file(&[K::Snapshot]),
        (_, "restore", "from") => file(&[K::Export, K::ServerSnapshot, K::NeuVectorExport]),
        (_, _, "from") => file(&[K::Export]),
        (_, "key verify", "file") => file(&[K::Export, K::Bundle]),
        (_, "key verify", "wraps") => file(&[K::Bundle]),
        (_, "snapshot inspect" | "snapshot restore", "file") | (_, _, "from_snapshot") => {
            file(&[K::Snapshot])
        }
        (_, "audit list" | "audit verify", "file" | "continues") => file(&[K::Audit, K::Snapshot]),
        // The Helm charts pass this file, not users.
        (_, "agent up" | "coordinator up", "config") => None,
        ("agent" | "backup", _, "config") => file(&[K::AgentConfig]),
        (_, _, "config" | "settings") => file(&[K::CoordinatorConfig]),
        (_, _, "token_file") => file(&[K::Token]),
        (_, _, "kubeconfig") => file(&[K::Kubeconfig]),
        (_, "restore", "transform") => file(&[K::ResourceModifiers]),
        (_, "restore", "rules") => file(&[K::OperatorRules]),
        (_, _, "policy") | ("policy", _, "file") => file(&[K::Policy]),
        (_, "cluster enroll", "file") | (_, "report", "expect") => file(&[K::ClusterList]),
        _ => None,
    }
}

/// An argument of the running command, with its values.
#[derive(Debug, Clone)]
pub(crate) struct ClassifiedArg {
    /// The flag, such as `--kek`, or `None` for a positional argument.
    pub(crate) option: Option<String>,
    pub(crate) takes: ArgValueKind,
    /// Empty if the argument was not passed.
    pub(crate) values: Vec<OsString>,
}

/// Returns the invoked command's arguments that have a known value kind.
pub(crate) fn classify_args(mut command: &Command, mut matches: &ArgMatches) -> Vec<ClassifiedArg> {
    let mut args = Vec::new();
    while let Some((arg, inner)) = matches.subcommand()
        && let Some(verb) = command.find_subcommand(arg)
    {
        args.push(arg);
        (command, matches) = (verb, inner);
    }
    let verb = args.join(" ");
    let given = |option: &Arg| {
        let takes = value_kind(&verb, option)?;
        let values = matches.get_raw(option.get_id().as_str()).into_iter().flatten();
        let values = values.map(OsString::from).collect();
        Some(ClassifiedArg {
            option: option.get_long().map(|long| format!("--{long}")),
            takes,
            values,
        })
    };
    command.get_arguments().filter_map(given).collect()
}

/// Returns the bucket that the running command reads with `--from`.
pub(crate) fn given_bucket(given: &[ClassifiedArg]) -> Option<&str> {
    let from = given.iter().filter(|arg| arg.option.as_deref() == Some("--from"));
    from.flat_map(|arg| &arg.values).find_map(|value| bucket_url(Path::new(value)))
}

/// Returns a context with the running command's `--bucket-at`.
pub(crate) fn with_bucket_time(context: &Context, given: &[ClassifiedArg]) -> Result<Context> {
    let flag = given.iter().find(|arg| arg.takes == ArgValueKind::BucketTime);
    let Some(text) = flag.and_then(|arg| arg.values.first()) else { return Ok(context.clone()) };
    if given_bucket(given).is_none() {
        return Err(Error::usage("--bucket-at requires --from s3://BUCKET/PREFIX").with_remedy(
            "pass the bucket's URL; to read from the coordinators or a file, omit --bucket-at",
        ));
    }
    let at = context.parse_time("--bucket-at", &text.to_string_lossy(), TimeArgumentUsage::AsOf)?;
    Ok(Context { bucket_at: Some(at.time), ..context.clone() })
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, ValueHint};

    use super::*;

    fn collect_unclassified(command: &Command, verb: &str, found: &mut Vec<String>) {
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
                || verb.ends_with(" up")
                || ["vault", "seal_", "consul", "neuvector"].into_iter().any(is_foreign);
            let is_read = option.get_value_hint() == ValueHint::AnyPath && !is_other;
            if is_read && !matches!(value_kind(verb, option), Some(ArgValueKind::File(_))) {
                found.push(format!("{verb}: {id}"));
            }
        }
        for inner in command.get_subcommands() {
            collect_unclassified(inner, format!("{verb} {}", inner.get_name()).trim(), found);
        }
    }

    #[test]
    fn of_all_input_file_arguments_none_is_unclassified() {
        let mut found = Vec::new();
        collect_unclassified(&crate::args::Cli::command(), "", &mut found);
        assert!(found.is_empty(), "{found:?}");
    }
}
