//! Tests of the agent and its directory and command sources.

mod config;
mod duplicate;
mod filters;
mod large_keys;
mod mass_loss;
mod reload;
mod sandbox;
mod source_errors;
