//! Installs the Helm charts in a real Kubernetes cluster, and uses them as an administrator would.
//!
//! Only `admin_recovery`, `start_page`, `teams` and `volumes` run by default. "Helm charts" in docs/proof.md explains how to run the rest.

mod admin_recovery;
mod agent;
mod bucket;
mod cluster;
mod cluster_lost;
mod csi;
mod external;
mod fleet;
mod gitops;
mod integrations;
mod membership;
mod scenario;
mod start_page;
mod teams;
mod upgrade;
mod values;
mod vault;
mod volumes;
mod workloads;
