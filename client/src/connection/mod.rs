//! A user's connection to the coordinators or to their bucket.
#![doc(hidden)]

pub(crate) mod bucket_env;
pub mod bucket_history;
mod bucket_login;
pub mod bucket_reader;
pub(crate) mod client;
pub mod config;
pub(crate) mod observer;
pub mod port_forward;
pub(crate) mod read_leases;
pub(crate) mod session;
pub mod user_files;
