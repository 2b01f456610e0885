//! Runs a coordinator as a pod of the Helm chart's StatefulSet.
//!
//! If the pod's volume is empty, [`prepare`] initializes or joins the fleet, or waits for `fleet
//! recover`. While the coordinator runs, [`supervise`] admits other pods, offers the first admin's
//! token and applies the policy file.
//! The pods exchange requests and tokens through the chart's bootstrap Secret, and record the fleet
//! ID in a ConfigMap that the chart does not manage.

mod bootstrap;
mod check;
mod config;
pub(crate) mod handoff;
pub(crate) mod objects;
mod settings;
mod supervisor;
mod upgrade_check;

pub use bootstrap::{host_cluster, prepare};
pub use check::check;
pub use config::Pod;
pub use supervisor::supervise;
pub use upgrade_check::check_upgrade;

pub use crate::access::login::helm_chart::PodConfig;
