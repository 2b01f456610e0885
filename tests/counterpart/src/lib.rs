//! A small stand-in for a NeuVector controller, for tests.
//!
//! It keeps the lines of an export in a map, serves them over HTTPS on a loopback address, takes
//! imports, and has the [`Fault`]s that a restore must survive. It shares no code with the agent,
//! so that a misreading of the format in one does not hide in the other.
//!
//! It knows nothing of Kubernetes, of several replicas, of idle sessions or of blocked logins.

mod auth;
mod controller;
mod example;
mod file;
mod import;
mod kv;
mod listen;
mod routes;
mod rules;
mod seal;
mod start;
mod status;
mod store;
mod views;
mod wire;
mod writes;
mod yaml;

pub use controller::Controller;
pub use example::{EXAMPLE_BIND_PASSWORD, EXAMPLE_PASSWORD, EXAMPLE_REGISTRY_PASSWORD};
pub use start::{Fault, Identity, Keys, Start, State, free_ip};
