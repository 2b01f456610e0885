//! Harness for the end-to-end tests.
//!
//! It provides fleets of real processes on free loopback ports with their own certificates, clients
//! for every role, encrypted bundles for raw protocol tests, and polling helpers. The tests
//! themselves are in `it/`, grouped by area.

pub mod agent;
pub mod binary;
pub mod bootstrapped_fleet;
pub mod canary;
pub mod cli;
pub mod client;
pub mod consul;
pub mod crash_points;
pub mod dev_scenario;
pub mod fleet;
pub mod grafana;
pub mod histories;
pub mod hostile;
pub mod kube;
pub mod kube_proxy;
pub mod load;
pub mod logs;
pub mod machines;
pub mod malicious_coordinator;
pub mod metrics;
pub mod netns;
pub mod neuvector;
pub mod peers;
pub mod pki;
pub mod ports;
pub mod process;
pub mod prometheus;
pub mod proxy;
pub mod raw;
pub mod raw_codec;
pub mod released;
pub mod runbook;
pub mod s3;
pub mod seed;
pub mod shared_fleet;
pub mod sim;
pub mod skip;
pub mod sweep;
pub mod terminal;
pub mod test_bundles;
pub mod test_directory;
pub mod tmpfs;
pub mod traced;
pub mod tree;
pub mod ui;
pub mod vault;
pub mod wait;
pub mod web;
pub mod webhook;

pub use agent::Agent;
pub use bootstrapped_fleet::{BootstrappedFleet, CoordinatorHost};
pub use cli::Cli;
pub use client::{GrpcResultExt, TestPrincipal};
pub use fleet::{Fleet, TestFleetSettings};
pub use kube::KubeServer;
pub use kube_proxy::{KubeProxy, KubeProxyFault};
pub use raw::RawCluster;
pub use runbook::Runbook;
pub use s3::S3;
pub use shared_fleet::SharedFleet;
pub use sim::scenario::env;
pub use test_macros::simulated;
pub use wait::until;
