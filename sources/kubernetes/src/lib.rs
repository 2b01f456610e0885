//! Kubernetes backup source and restore target.
//!
//! Naming, normalization, selection, ordering and restore decisions are in modules that perform no
//! I/O. The other modules talk to the API server, and only they depend on the `kube` crate.

pub mod api;
pub mod auto_restore;
mod backup;
pub mod backup_api;
mod config;
mod content_search;
pub mod finding_kinds;
mod loss;
mod objects;
mod rbac;
pub mod restore;
mod restore_requests;

mod source_kind;
pub mod vendor;
pub mod volume_bin;
mod volume_guard;

pub use ::backup::source::{KubeConnection, SecretLocation};
pub use api::kinds::{ServedKind, ServedKinds};
pub use api::kubeconfig::{KubeContext, list_contexts};
pub use api::pod_objects::NamespaceObjects;
pub use api::secret::{AgentSecret, Data as SecretData, TOKEN_ENTRY};
pub use api::{ApiFailure, KubeApi};
pub use backup::source::KubernetesSource;
pub use config::monitored_controller::{AutoRestore, MonitoredController, ObjectPresence};
pub use config::select::KubeSelectionPolicy;
pub use config::{KubernetesConfig, connection_of};
pub use content_search::make_searchable;
pub use loss::TIMELINE_RULES;
pub use objects::catalog::KindCatalog;
pub use objects::catalog::name_matching::is_category;
pub use objects::name::{KindName, ObjectName, defined_namespace, object_name};
pub use objects::namespace_owner::backed_up_owner;
pub use objects::operator_rules::OperatorRules;
pub use objects::terminating::is_marked as is_marked_terminating;
pub use objects::yaml_file::YamlFileError;
pub use rbac::{RbacAccount, rbac};
pub use restore::manifests::{KubectlStep, ManifestFiles, to_manifests};
pub use restore::rules::filter::ObjectFilter;
pub use restore::rules::order::KubeRestorePhase;
pub use restore::transform::{RestoreTransforms, strategic_merge_patch};
pub use source_kind::KIND;

/// Path of the item that identifies the source's cluster. All other items are Kubernetes objects.
pub const CLUSTER_ITEM: &[u8] = b"cluster.json";
