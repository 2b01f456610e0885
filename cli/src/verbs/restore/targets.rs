//! The kinds of targets that this verb knows. A new one is a line here, beside its options.

use std::path::PathBuf;

use agent::archives::is_record_of;
use agent::restore::Target;
use agent::sources::directory::restore::Directory;
use agent::sources::neuvector::is_key;
use agent_archive::Product;
use bundle::{Item, ItemKind};
use clap::ArgMatches;
use clap::parser::ValueSource;

use super::{RestoreArgs, kubernetes, neuvector};
use crate::error::Result;

/// The options that name another target than a directory.
const OTHERS: [&str; 4] = ["to_kubernetes", "to_vault", "to_consul", "to_neuvector"];

/// Options that only some targets can honour. The environment may have set them for other verbs: then they are passed
/// over where they have no use.
const OWN: [(&[&str], &[&str]); 3] = [
    (&["kubeconfig", "context"], &["to_kubernetes", "to_vault", "to_neuvector"]),
    (&["into_cluster"], &["to_kubernetes", "to_neuvector"]),
    (&["map_namespace", "socket"], &["to_kubernetes"]),
];

/// The targets that were named, in the order in which they are restored. Files come first: a machine's
/// certificates and manifests have to be there before a cluster can run on them. A Vault may keep its data in Consul.
pub(super) fn named(arguments: &RestoreArgs) -> Result<Vec<Box<dyn Target>>> {
    let all = [
        directory(arguments),
        arguments.kubernetes.target()?,
        arguments.consul.target()?,
        arguments.vault.target(arguments.kubernetes.connection())?,
        arguments.neuvector.target(&arguments.kubernetes)?,
    ];
    Ok(all.into_iter().flatten().collect())
}

/// Writes out the short names that a target knows, where nothing else can be meant by them.
pub(super) fn write_out(arguments: &mut RestoreArgs) {
    let RestoreArgs { to, kubernetes, vault, consul, .. } = &*arguments;
    let is_alone =
        to.is_none() && !kubernetes.to_kubernetes && !vault.to_vault && !consul.to_consul;
    if arguments.neuvector.to_neuvector && is_alone {
        arguments.include = neuvector::in_full(&arguments.include);
        arguments.exclude = neuvector::in_full(&arguments.exclude);
    }
}

/// Two options that were typed and contradict each other.
pub(crate) fn contradiction(given: &ArgMatches) -> Option<(&'static str, &'static str)> {
    let is_typed = |option: &str| given.value_source(option) == Some(ValueSource::CommandLine);
    let target = ["to"].into_iter().chain(OTHERS).find(|target| is_typed(target));
    let useless = OWN.into_iter().filter(|(_, targets)| !targets.iter().any(|of| is_typed(of)));
    // Without a target flag, the target is Kubernetes or is missing.
    let pairs =
        useless.flat_map(|(options, _)| options).filter_map(|option| Some((*option, target?)));
    let mut pairs = pairs.chain([("socket", "from"), ("socket", "into_cluster")]);
    pairs.find(|(one, other)| is_typed(one) && is_typed(other))
}

/// The options that bring an item back to where it came from; none for what goes into a directory. `is_other`: it
/// is there in another state, and people want the old one in its place.
pub(crate) fn home_of(item: &Item, is_other: bool) -> Option<&'static [&'static str]> {
    let options: &[&str] = match item {
        _ if kubernetes::is_object(item) => &["--to-kubernetes", "--on-conflict", "overwrite"],
        _ if is_record_of(item, Product::Vault) => &["--to-vault", "--on-conflict", "overwrite"],
        _ if is_record_of(item, Product::Consul) => &["--to-consul", "--on-conflict", "overwrite"],
        _ if is_key(item) => &["--to-neuvector", "--on-conflict", "overwrite"],
        _ => return None,
    };
    Some(if is_other { options } else { &options[..1] })
}

/// What to do for an item that was asked for and that none of the named targets takes, where a snapshot has to do with
/// that.
pub(super) fn elsewhere(arguments: &RestoreArgs, item: &Item) -> Option<String> {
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

/// Whether a target is another one than points of this cluster are made of.
pub(super) const fn is_elsewhere(arguments: &RestoreArgs) -> bool {
    arguments.kubernetes.into_cluster.is_some()
}

/// The socket of the agent that makes points of the targets, if it was named.
pub(super) const fn agent_socket(arguments: &RestoreArgs) -> Option<&PathBuf> {
    arguments.kubernetes.socket.as_ref()
}

fn directory(arguments: &RestoreArgs) -> Option<Box<dyn Target>> {
    let to = arguments.to.clone()?;
    Some(Box::new(Directory { to }))
}
