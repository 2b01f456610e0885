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

// Only `server` uses or exports some items.
#![cfg_attr(not(feature = "server"), allow(dead_code, unreachable_pub))]

#[macro_use]
mod rpc;

pub mod access;
pub mod backup;
mod command_line;
#[doc(hidden)]
pub mod connection;
#[doc(hidden)]
pub mod datetime;
mod error;
#[doc(hidden)]
pub mod files;
pub mod fleet;
#[doc(hidden)]
pub mod keyring;
#[doc(hidden)]
pub mod name_list;
pub mod restore;
#[doc(hidden)]
pub mod selector;
#[cfg(feature = "server")]
pub mod server;
#[doc(hidden)]
pub mod shell;

pub use proto::detail;

pub use self::connection::client::Client;
pub use self::connection::config::Config;
pub use self::connection::observer::{Observer, ProgressIndicator, ProgressUnit};
pub use self::connection::read_leases::ReadLeases;
pub use self::connection::session::Session;
pub use self::error::{Error, Result};
pub use self::selector::Selector;
