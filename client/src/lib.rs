//! The typed client and Rust SDK for strongroom.

#[macro_use]
mod rpc;

pub mod backup;
mod client;
pub mod config;
pub mod config_file;
pub mod coordinator_files;
pub mod datetime;
pub mod enroll_token;
pub mod enrollment;
mod error;
pub mod fleet_bootstrap;
pub mod join_token;
pub mod joining;
pub mod key_files;
pub mod listing;
pub mod lookup;
mod observer;
pub mod operator_files;
pub mod private_file;
mod read_leases;
pub mod recovery;
pub mod selector;
mod session;
pub mod shell;
pub mod staging;
mod token_codec;

pub use self::client::Client;
pub use self::config::Config;
pub use self::error::{Error, Result};
pub use self::observer::{Observer, ProgressIndicator, ProgressUnit};
pub use self::read_leases::ReadLeases;
pub use self::session::Session;
