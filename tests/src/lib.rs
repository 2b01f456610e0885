//! Harness for the end-to-end tests.
//!
//! It provides fleets of real processes on free loopback ports with their own certificates, clients
//! for every role, encrypted bundles for raw protocol tests, and polling helpers. The tests
//! themselves are in `it/`, grouped by area.

pub mod agent;
pub mod cli;
pub mod faults;
pub mod fleet;
pub mod host;
pub mod pki;
pub mod protocol;
pub mod raw_codec;
pub mod seed;
pub mod servers;
pub mod sim;
pub mod skip;
pub mod suites;
pub mod ui;
pub mod wait;

pub use agent::Agent;
pub use cli::Cli;
pub use cli::runbook::Runbook;
pub use fleet::bootstrapped::{BootstrappedFleet, CoordinatorHost};
pub use fleet::shared::SharedFleet;
pub use fleet::{Fleet, TestFleetSettings};
pub use host::test_directory::text;
pub use protocol::client::{GrpcResultExt, TestPrincipal};
pub use protocol::raw_cluster::RawCluster;
pub use servers::kube::KubeServer;
pub use servers::kube::proxy::{KubeProxy, KubeProxyFault};
pub use servers::s3::S3;
pub use sim::scenario::{bucket_url, env, is_simulated, round_trips};
pub use test_macros::{second_tier, simulated};
pub use wait::until;
