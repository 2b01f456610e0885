//! A small fake NeuVector controller for tests.
//!
//! It keeps the lines of an export in a map, serves them over HTTPS on a loopback address, accepts
//! imports, and can inject the [`Fault`]s that a restore must survive. It shares no code with the
//! agent, so a misreading of the format in one cannot hide the same mistake in the other.
//!
//! It does not model Kubernetes, idle session timeouts or login blocking.

mod auth;
mod controller;
mod crypto;
mod custom_resources;
mod deletes;
mod example;
mod export_format;
mod import;
mod kv;
mod listen;
mod options;
mod replicas;
mod routes;
mod rules;
mod status;
mod store;
mod views;
mod wire;
mod writes;
mod yaml;

pub use controller::Controller;
pub use example::{EXAMPLE_BIND_PASSWORD, EXAMPLE_PASSWORD, EXAMPLE_REGISTRY_PASSWORD};
pub use options::{ControllerOptions, Fault, Identity, InitialState, Keys, free_ip};
