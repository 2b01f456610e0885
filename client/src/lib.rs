//! The typed client and Rust SDK for strongroom. The `strongroom` command is built on it.
//!
//! | Module | Tasks |
//! |---|---|
//! | [`backup`] | Take, list, inspect, compare, verify and export backups |
//! | [`restore`] | Restore from the coordinators, a bucket or an export file; undo; run drills |
//! | [`fleet`] | Read the status; manage clusters, coordinators, policies and findings |
//! | [`access`] | Manage users, tokens, keys and grants; read the audit log |
//! | [`server`] | Set up, run and repair coordinators and agents |
//!
//! Each module starts with an example program, and all of them build on these types:
//!
//! - [`Client`] is a user's connection to a fleet. Its methods retry, fail over between
//!   coordinators, and return reports that serialize to the JSON that the CLI prints.
//! - [`Session`] creates clients and renews the user's certificate. Workflows that can run without
//!   coordinators, such as [`restore::restore`] from an export file or a bucket, take a session.
//! - [`Observer`] receives warnings, notes and progress. The library prints nothing.
//! - [`Error`] has a stable code, a message and a remedy.
//!
//! The default feature `server` enables [`server`] and `backup::export_offline`. Without it, the
//! library does not depend on the coordinator, the agent, openraft or sled.

// Some internal functions have callers only in `server`.
#![cfg_attr(not(feature = "server"), allow(dead_code))]

#[macro_use]
mod rpc;

pub mod access;
mod access_catalog;
mod access_log;
#[cfg(feature = "server")]
pub mod admin_recovery;
#[cfg(feature = "server")]
pub mod agent_enrollment;
#[cfg(feature = "server")]
pub mod agent_pod;
#[cfg(feature = "server")]
pub mod agent_rbac;
pub mod agent_reinstall;
pub mod archive;
pub mod audit;
pub mod authority;
pub mod backup;
#[cfg(feature = "server")]
pub mod bootstrap_from_snapshot;
mod bucket_env;
pub mod bucket_reader;
pub mod bulk_enrollment;
mod client;
pub mod cluster_detail;
pub mod cluster_tokens;
pub mod clusters;
pub mod config;
pub mod config_file;
#[cfg(feature = "server")]
pub mod coordinator_files;
#[cfg(feature = "server")]
pub mod coordinator_pod;
#[doc(hidden)]
pub mod datetime;
pub mod discovery;
pub mod drill;
pub mod enroll_token;
pub mod enroll_token_issuer;
pub mod enrollment;
pub mod erasure;
mod error;
pub mod findings;
pub mod fleet;
#[cfg(feature = "server")]
pub mod fleet_bootstrap;
#[cfg(feature = "server")]
pub mod fleet_init;
#[cfg(feature = "server")]
pub mod fleet_recovery;
mod helm_chart;
pub mod join_token;
#[cfg(feature = "server")]
pub mod joining;
pub mod key_files;
pub mod keys;
pub mod listing;
pub mod login;
pub mod lookup;
#[doc(hidden)]
pub mod name_list;
pub mod neuvector;
pub mod nodes;
mod observer;
#[cfg(feature = "server")]
pub mod offline_renewal;
pub mod operator_files;
pub mod pending;
mod personal_key;
pub mod policies;
pub mod port_forward;
pub mod private_file;
pub mod protection;
#[cfg(feature = "server")]
pub mod quorum_recovery;
mod read_leases;
pub mod recovery;
mod recovery_chain;
#[cfg(feature = "server")]
pub mod relocation;
pub mod report;
pub mod restore;
#[doc(hidden)]
pub mod selector;
#[cfg(feature = "server")]
pub mod server;
mod session;
#[doc(hidden)]
pub mod shell;
#[cfg(feature = "server")]
pub mod snapshots;
pub mod staging;
pub mod status;
pub mod tasks;
mod token_codec;
pub mod users;
pub mod vault;
pub mod verdict;

pub use proto::detail;

pub use self::client::Client;
pub use self::config::Config;
pub use self::error::{Error, Result};
pub use self::observer::{Observer, ProgressIndicator, ProgressUnit};
pub use self::read_leases::ReadLeases;
pub use self::selector::Selector;
pub use self::session::Session;
