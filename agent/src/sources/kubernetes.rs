//! Kubernetes backup source and restore target.
//!
//! Naming, normalization, selection, ordering and restore decisions are in modules that perform no
//! I/O. The other modules talk to the API server, and only they depend on the `kube` crate.

mod aliases;
mod api;
mod backup_kinds;
mod protobuf;
mod app_bindings;
mod name_matching;
mod catalog;
mod collect;
mod config;
pub(crate) mod controllers;
mod debounce;
mod decide;
mod schema_defaults;
mod crds;
mod discovery;
mod stored_versions;
mod terminating;
mod events;
mod filter;
pub mod finding_kinds;
mod assigned_fields;
mod inventory;
mod kinds;
mod kubeconfig;
mod list;
mod loss;
mod generated;
mod managed_fields;
mod mirror;
mod namespace_mapping;
mod name;
mod normalize;
mod order;
mod pods;
mod proxy;
mod pruning;
mod rbac;
pub mod restore;
mod run_detection;
mod secret;
mod select;
mod source;
mod object_diff;
mod transport;
mod issues;
mod versions;
mod volume;
mod volume_snapshot;
mod watch;
mod error_messages;

pub use api::{KubeApi, ApiFailure, KubeConnection};
pub use app_bindings::{AppBinding, app_bindings};
pub use name_matching::is_category;
pub use catalog::KindCatalog;
pub(crate) use config::KIND;
pub use config::KubernetesConfig;
pub(crate) use config::connection_of;
pub use controllers::{AutoRestore, MonitoredController};
pub use filter::ObjectFilter;
pub use kinds::{ServedKind, ServedKinds};
use mirror::ClusterMirror;
pub use name::{KindName, ObjectName};
pub use order::KubeRestorePhase;
pub use rbac::{RbacAccount, rbac};
pub use secret::SecretLocation;
pub(crate) use secret::{Data as SecretData, AgentSecret};
pub use select::KubeSelectionPolicy;
pub use source::KubernetesSource;
use source::kinds_of;
use watch::watch_cluster;

/// Path of the item that identifies the source's cluster. All other items are Kubernetes objects.
pub const CLUSTER_ITEM: &[u8] = b"cluster.json";
