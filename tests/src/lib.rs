//! Harness for the end-to-end tests.
//!
//! It provides fleets of real processes on free loopback ports with their own certificates, clients
//! for every role, encrypted bundles for raw protocol tests, and polling helpers. The tests
//! themselves are in `it/`, grouped by area.

pub mod agent;
pub mod binary;
pub mod canary;
pub mod cli;
pub mod client;
pub mod consul;
pub mod fleet;
pub mod founded;
pub mod gate;
pub mod grafana;
pub mod histories;
pub mod hostile;
pub mod kube;
pub mod kube_proxy;
pub mod liar;
pub mod load;
pub mod logs;
pub mod machines;
pub mod metrics;
pub mod netns;
pub mod neuvector;
pub mod peers;
pub mod pki;
pub mod points;
pub mod ports;
pub mod process;
pub mod prometheus;
pub mod proxy;
pub mod raw;
pub mod raw_codec;
pub mod released;
pub mod runbook;
pub mod s3;
pub mod sealed;
pub mod shared;
pub mod sim;
pub mod skip;
pub mod story;
pub mod sweep;
pub mod terminal;
pub mod tmpfs;
pub mod traced;
pub mod tree;
pub mod vault;
pub mod wait;
pub mod web;
pub mod webhook;

pub use agent::Agent;
pub use cli::Cli;
pub use client::{Answer, Party};
pub use fleet::{Fleet, Settings};
pub use founded::{Founded, Host};
pub use kube::KubeServer;
pub use kube_proxy::{Fault, KubeProxy};
pub use raw::RawCluster;
pub use runbook::Runbook;
pub use s3::S3;
pub use shared::Shared;
pub use wait::until;
