//! Integration tests for the agent's public API: end-to-end backups and restores against fake
//! coordinators that enforce the protocol and can inject faults.

mod backup;
mod command;
mod coordinators;
mod export;
mod fleet;
mod history;
mod keys;
mod local;
mod pruned;
mod restore;
mod custom_source;
mod sources;
mod story;
mod source_config;
mod tree;
mod unprivileged;
mod upload;
