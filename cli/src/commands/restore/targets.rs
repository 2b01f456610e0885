//! Selects and orders the destinations of a restore, such as a directory, Kubernetes or Vault, from
//! its flags. To add a target, define its flags and list it here.

use backup::restore::RestoreTarget;
use clap::ArgMatches;
use clap::parser::ValueSource;
use client::Result;
use client::restore::ManifestTarget;
use source_directory::restore::DirectoryTarget;
use source_vault::PortForwarding;

use super::operands::is_object;
use super::{RestoreArgs, neuvector};

/// The flags that select a target other than a directory.
const SERVICE_TARGET_FLAGS: [&str; 4] = ["to_kubernetes", "to_vault", "to_consul", "to_neuvector"];

/// Flags that apply only to some targets, with those targets. Values from the environment may be
/// meant for other commands, so they are ignored where they do not apply.
const TARGET_SPECIFIC_FLAGS: [(&[&str], &[&str]); 2] = [
    (&["kubeconfig", "context", "into_cluster"], &SERVICE_TARGET_FLAGS),
    (
        &[
            "prune",
            "allow_data_loss",
            "reattach_volumes",
            "map_namespace",
            "map_storage_class",
            "map_image",
            "transform",
            "rules",
            "wait",
            "socket",
        ],
        &["to_kubernetes"],
    ),
];

/// Returns the selected targets in restore order. Files come first, because a cluster needs a
/// machine's certificates and manifests to run. Consul precedes Vault, which may store its data
/// there.
pub(super) fn selected(arguments: &RestoreArgs) -> Result<Vec<Box<dyn RestoreTarget>>> {
    let (cluster, connection) = (&arguments.kubernetes, arguments.kubernetes.connection());
    let has_other_use = cluster.to_kubernetes || arguments.neuvector.to_neuvector;
    let forwarding = PortForwarding {
        into_cluster: cluster.into_cluster.clone(),
        is_required: cluster.into_cluster.is_some() && !has_other_use,
    };
    let all = [
        arguments.to.clone().map(|to| match arguments.format {
            Some(_) => Box::new(ManifestTarget::new(to, arguments.include_secrets))
                as Box<dyn RestoreTarget>,
            None => Box::new(DirectoryTarget { to }),
        }),
        arguments.kubernetes.target(arguments.operands.iter().any(|it| is_object(it)))?,
        arguments.consul.target(connection.clone(), forwarding.clone())?,
        arguments.vault.target(connection, forwarding, &arguments.include)?,
        arguments.neuvector.target(&arguments.kubernetes)?,
    ];
    Ok(all.into_iter().flatten().collect())
}

/// Expands a target's short names in patterns, if they are unambiguous.
pub(super) fn expand_short_names(arguments: &mut RestoreArgs) {
    let RestoreArgs { to, kubernetes, vault, consul, .. } = &*arguments;
    let is_alone =
        to.is_none() && !kubernetes.to_kubernetes && !vault.to_vault && !consul.to_consul;
    if arguments.neuvector.to_neuvector && is_alone {
        arguments.include = neuvector::expand_key_names(&arguments.include);
        arguments.exclude = neuvector::expand_key_names(&arguments.exclude);
    }
}

/// Returns two flags on the command line that conflict, if any.
pub(crate) fn conflicting_flags(given: &ArgMatches) -> Option<(&'static str, &'static str)> {
    let is_typed = |option: &str| given.value_source(option) == Some(ValueSource::CommandLine);
    let target = ["to"].into_iter().chain(SERVICE_TARGET_FLAGS).find(|target| is_typed(target));
    let inapplicable = TARGET_SPECIFIC_FLAGS
        .into_iter()
        .filter(|(_, targets)| !targets.iter().any(|of| is_typed(of)));
    // Without a target flag, the target is Kubernetes or is missing.
    let pairs =
        inapplicable.flat_map(|(options, _)| options).filter_map(|option| Some((*option, target?)));
    let mut pairs = pairs.chain([("socket", "from"), ("socket", "into_cluster")]);
    pairs.find(|(one, other)| is_typed(one) && is_typed(other))
}
