//! Workloads that check their own results, such as the linearizability and load tests.

pub mod canary;
pub mod dev_scenario;
pub mod histories;
pub mod load;
pub mod sweep;
