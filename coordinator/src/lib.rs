//! The coordinator: a Raft member that stores the state and the encrypted bundles of every backup.
//! It cannot decrypt a bundle, because this crate does not depend on the crate that can.
//!
//! [`run`] is the entry point, which `cli` calls.

mod absent;
mod attendance;
pub mod audit;
mod auth;
mod authority;
mod bucket_access;
mod certificates;
pub mod config;
mod connections;
mod crowd;
pub mod divergence;
mod ending;
mod feed;
mod first_admin;
mod generation;
pub mod handles;
mod heartbeats;
mod keeper;
mod key_care;
mod leader;
mod membership;
pub mod offline;
mod opening;
mod overview;
mod peers;
pub mod policy_file;
mod raft;
pub mod recover;
mod redundancy;
pub mod relocate;
mod retention;
mod revocation;
mod roll_call;
mod scheduled;
mod server;
mod service;
mod silent;
pub mod snapshot_file;
mod succession;
pub mod telemetry;
mod wiped;

pub use coordinator_core::{PROTECTION_LEVEL, finding_kinds};
pub use opening::{Machine, Witness};
pub use scheduled::{Schedule, Shelf};
pub use server::{RunError, run, run_on};
