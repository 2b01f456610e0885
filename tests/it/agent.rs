//! Tests of the agent and its directory and command sources.

mod backup;
mod command;
mod config;
mod coordinators;
mod custom_source;
mod duplicate;
mod export;
mod filters;
mod fixture;
mod history;
mod keys;
mod large_keys;
mod local;
mod mass_loss;
mod memory;
mod pruned;
mod reload;
mod restore;
mod sandbox;
mod source_config;
mod source_errors;
mod sources;
mod tree;
mod unprivileged;
mod upload;
