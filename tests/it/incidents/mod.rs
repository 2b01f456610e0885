//! Whole incidents: a loss in the documented installation, and the recovery that the product recommends.

mod before_deletion;
mod bucket_ransomware;
mod cluster_lost;
pub(crate) mod installation;
mod intruder;
mod kubectl;
mod kubernetes_plan;
mod migration;
mod month;
mod operators;
mod outage;
mod ransomware;
mod restore_review;
mod undo;
