//! Calls the gRPC API directly, without the CLI or an agent.

pub mod client;
pub mod raw_cluster;
pub mod test_bundles;
