//! The registry of restore targets. To add a target, define its flags and list it here.

use std::path::PathBuf;

use agent::archives::is_record_of;
use agent::restore::RestoreTarget;
use agent::sources::directory::restore::DirectoryTarget;
use agent::sources::neuvector::is_key;
use bundle::{Item, ItemKind};
use clap::ArgMatches;
use clap::parser::ValueSource;
use client::Result;
use vault_format::Product;

use super::{RestoreArgs, kubernetes, neuvector};

/// The flags that select a target other than a directory.
const SERVICE_TARGET_FLAGS: [&str; 4] = ["to_kubernetes", "to_vault", "to_consul", "to_neuvector"];

/// Flags that apply only to some targets, with those targets. Values from the environment may be
/// meant for other commands, so they are ignored where they do not apply.
const TARGET_SPECIFIC_FLAGS: [(&[&str], &[&str]); 3] = [
    (&["kubeconfig", "context"], &["to_kubernetes", "to_vault", "to_neuvector"]),
    (&["into_cluster"], &["to_kubernetes", "to_neuvector"]),
    (&["map_namespace", "socket"], &["to_kubernetes"]),
];

/// Returns the selected targets in restore order. Files come first, because a cluster needs a
/// machine's certificates and manifests to run. Consul precedes Vault, which may store its data
/// there.
pub(super) fn selected(arguments: &RestoreArgs) -> Result<Vec<Box<dyn RestoreTarget>>> {
    let all = [
        directory(arguments),
        arguments.kubernetes.target()?,
        arguments.consul.target()?,
        arguments.vault.target(arguments.kubernetes.connection())?,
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
    let useless = TARGET_SPECIFIC_FLAGS
        .into_iter()
        .filter(|(_, targets)| !targets.iter().any(|of| is_typed(of)));
    // Without a target flag, the target is Kubernetes or is missing.
    let pairs =
        useless.flat_map(|(options, _)| options).filter_map(|option| Some((*option, target?)));
    let mut pairs = pairs.chain([("socket", "from"), ("socket", "into_cluster")]);
    pairs.find(|(one, other)| is_typed(one) && is_typed(other))
}

/// Returns the flags that restore an item to its origin, or `None` for items that go into a
/// directory. `is_other` means that a different version exists there and should be overwritten.
pub(crate) fn origin_flags(item: &Item, is_other: bool) -> Option<&'static [&'static str]> {
    let options: &[&str] = match item {
        _ if kubernetes::is_object(item) => &["--to-kubernetes", "--on-conflict", "overwrite"],
        _ if is_record_of(item, Product::Vault) => &["--to-vault", "--on-conflict", "overwrite"],
        _ if is_record_of(item, Product::Consul) => &["--to-consul", "--on-conflict", "overwrite"],
        _ if is_key(item) => &["--to-neuvector", "--on-conflict", "overwrite"],
        _ => return None,
    };
    Some(if is_other { options } else { &options[..1] })
}

/// Returns a remedy for a requested item that none of the selected targets accepts, if a snapshot
/// is involved.
pub(super) fn wrong_target_hint(arguments: &RestoreArgs, item: &Item) -> Option<String> {
    let path = String::from_utf8_lossy(&item.key.path);
    let servers =
        [(Product::Vault, arguments.vault.to_vault), (Product::Consul, arguments.consul.to_consul)];
    match servers.into_iter().find(|(product, _)| is_record_of(item, *product)) {
        Some((_, true)) => None,
        Some((product, false)) => {
            let verb = product.name().to_lowercase();
            Some(format!(
                "{path} is inside a snapshot. Restore it with --to-{verb}, or restore {verb}.snap with \
                 --to and read it with `strongroom {verb} get`"
            ))
        }
        None => (item.kind == ItemKind::File
            && arguments.to.is_none()
            && servers.iter().any(|(_, is_named)| *is_named))
        .then(|| {
            format!(
                "{path} is a file. Write it with --to DIR, or omit --include to restore the full snapshot \
                 into the server"
            )
        }),
    }
}

/// Returns whether the target is a different cluster from the one that was backed up.
pub(super) const fn is_other_cluster(arguments: &RestoreArgs) -> bool {
    arguments.kubernetes.into_cluster.is_some()
}

/// Returns the socket of the agent that backs up the targets, if it was given.
pub(super) const fn agent_socket(arguments: &RestoreArgs) -> Option<&PathBuf> {
    arguments.kubernetes.socket.as_ref()
}

fn directory(arguments: &RestoreArgs) -> Option<Box<dyn RestoreTarget>> {
    let to = arguments.to.clone()?;
    Some(Box::new(DirectoryTarget { to }))
}
