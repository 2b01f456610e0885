//! Kubernetes backup source and restore target.
//!
//! Naming, normalization, selection, ordering and restore decisions are in modules that perform no
//! I/O. The other modules talk to the API server, and only they depend on the `kube` crate.

mod aliases;
mod api;
mod applied_configuration;
mod assigned_fields;
mod backup_kinds;
mod catalog;
mod change_watcher;
mod collect;
mod config;
pub mod controllers;
mod crds;
mod debounce;
mod decide;
mod discovery;
mod document;
mod error_messages;
mod events;
mod field_owners;
#[cfg(test)]
mod field_owners_tests;
mod filter;
pub mod finding_kinds;
mod generated;
mod helm_record;
mod inventory;
mod issues;
mod json_fields;
mod kinds;
mod kubeconfig;
mod label_query;
pub mod list;
mod loss;
mod managed_fields;
mod manifests;
mod mirror;
mod monitored_controller;
mod name;
mod name_matching;
mod namespace_mapping;
mod normalize;
mod object_diff;
mod operator_rules;
mod order;
mod pod_objects;
mod pods;
pub mod port_forward;
mod protobuf;
mod pruning;
mod rbac;
mod readiness;
pub mod restore;
mod rollout;
mod run_detection;
mod schema_defaults;
mod secret;
mod select;
mod source;
mod source_kind;
mod stored_versions;
mod terminating;
mod transform;
mod transport;
mod validation;
pub mod vendor;
mod versions;
mod volume;
mod volume_snapshot;
mod watch;
mod yaml_file;

pub use api::{ApiFailure, KubeApi};
pub use catalog::KindCatalog;
pub use config::{KubernetesConfig, connection_of};
pub use filter::ObjectFilter;
pub use kinds::{ServedKind, ServedKinds};
pub use kubeconfig::{KubeContext, list_contexts};
pub use manifests::{KubectlStep, ManifestFiles, to_manifests};
pub use monitored_controller::{AutoRestore, MonitoredController, ObjectPresence};
pub use name::{KindName, ObjectName};
pub use name_matching::is_category;
pub use operator_rules::OperatorRules;
pub use order::KubeRestorePhase;
pub use pod_objects::NamespaceObjects;
pub use point::source::{KubeConnection, SecretLocation};
pub use rbac::{RbacAccount, rbac};
pub use secret::{AgentSecret, Data as SecretData};
pub use select::KubeSelectionPolicy;
pub use source::KubernetesSource;
pub use source_kind::KIND;
pub use transform::{RestoreTransforms, strategic_merge_patch};
pub use yaml_file::YamlFileError;

/// Path of the item that identifies the source's cluster. All other items are Kubernetes objects.
pub const CLUSTER_ITEM: &[u8] = b"cluster.json";
