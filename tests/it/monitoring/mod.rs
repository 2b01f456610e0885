//! Tests of metrics, health checks, alerts and dashboards.

mod alerts;
mod connections;
mod coordinator_down;
mod dashboards;
mod dashboards_no_data;
mod interfaces;
pub(crate) mod notifications;
mod paging;
