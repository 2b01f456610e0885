//! Kubernetes backup source and restore target.
//!
//! Naming, normalization, selection, ordering and restore decisions are in modules that perform no
//! I/O. The other modules talk to the API server, and only they depend on the `kube` crate.

mod aliases;
mod api;
mod backup_kinds;
mod binary;
mod bindings;
mod called;
mod catalog;
mod collect;
mod config;
pub(crate) mod controllers;
mod debounce;
mod decide;
mod defaults;
mod definitions;
mod discovery;
mod earlier;
mod ending;
mod events;
mod filter;
pub mod finding_kinds;
mod given;
mod inventory;
mod kinds;
mod kubeconfig;
mod list;
mod loss;
mod made;
mod managers;
mod mirror;
mod moved;
mod name;
mod normal;
mod order;
mod pods;
mod proxy;
mod pruned;
mod rbac;
pub mod restore;
mod runs;
mod secret;
mod select;
mod source;
mod told;
mod transport;
mod troubles;
mod versions;
mod volume;
mod volume_snapshot;
mod watch;
mod words;

pub use api::{Api, ApiFailure, Connection};
pub use bindings::{AppBinding, app_bindings};
pub use called::is_category;
pub use catalog::KindCatalog;
pub(crate) use config::KIND;
pub use config::KubernetesConfig;
pub(crate) use config::connection_of;
pub use controllers::{AutoRestore, Controller};
pub use filter::ObjectFilter;
pub use kinds::{Kind, Kinds};
use mirror::Mirror;
pub use name::{KindName, ObjectName};
pub use order::Phase;
pub use rbac::{Account, rbac};
pub use secret::SecretPlace;
pub(crate) use secret::{Data as SecretData, OwnSecret};
pub use select::Policy;
pub use source::KubernetesSource;
use source::kinds_of;
use watch::follow;

/// Path of the item that identifies the source's cluster. All other items are Kubernetes objects.
pub const CLUSTER_ITEM: &[u8] = b"cluster.json";
