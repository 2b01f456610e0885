//! A Kubernetes cluster as a source and as a target. The thinking is in pure rooms (`name`,
//! `normal`, `given`, `made`, `select`, `order`, `decide`, `managers`, `moved`, `ending`, `defaults`, `pruned`, `runs`, `volume`); the others talk to the API server, and only they know
//! the library that does.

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

/// The item that tells of which cluster a source's items are; all others are objects.
pub const CLUSTER_ITEM: &[u8] = b"cluster.json";
