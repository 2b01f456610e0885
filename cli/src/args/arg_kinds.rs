//! Classifies each command's arguments by the kind of value they take: a cluster, a backup, a
//! finding or a file. Shell completion and error hints use this.

use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, ArgMatches, Command};
use client::datetime::TimeArgumentUsage;
use client::{Error, Result};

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
    /// An export or a coordinator snapshot, which no coordinator can repair. `--from` may also be a bucket.
    Archive,
    /// An identity file, or a signing key that may be given as a file.
    File,
}

/// Returns the value kind of a command's argument, such as `from` of `backup show`.
pub(crate) fn value_kind(verb: &str, option: &Arg) -> Option<ArgValueKind> {
    let group = verb.split(' ').next().unwrap_or_default();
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
        (_, _, "identity" | "signing_key") => Some(ArgValueKind::File),
        (_, "fleet recover", "from" | "bucket_at") => None,
        (_, _, "bucket_at") => Some(ArgValueKind::BucketTime),
        (_, _, "from" | "from_snapshot")
        | (_, "fleet recover", "snapshot")
        | (_, "key verify" | "snapshot inspect" | "snapshot restore", "file")
        | (_, "audit list" | "audit verify", "file" | "continues") => Some(ArgValueKind::Archive),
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
