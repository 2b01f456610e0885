//! The kinds of targets that this verb knows. A new one is a line here, beside its options.

use std::path::PathBuf;

use agent::restore::Target;
use agent::sources::directory::restore::Directory;
use bundle::Item;

use super::{RestoreArgs, kubernetes};
use crate::error::Result;

/// The targets that were named, in the order in which they are restored. Files come first: a machine's
/// certificates and manifests have to be there before a cluster can run on them.
pub(super) fn named(arguments: &RestoreArgs) -> Result<Vec<Box<dyn Target>>> {
    let all = [directory(arguments), arguments.kubernetes.target()?];
    Ok(all.into_iter().flatten().collect())
}

/// The options that bring an item back to where it came from; none for what goes into a directory. `is_other`: it
/// is there in another state.
pub(crate) fn home_of(item: &Item, is_other: bool) -> Option<&'static [&'static str]> {
    kubernetes::options_for(item, is_other)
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
