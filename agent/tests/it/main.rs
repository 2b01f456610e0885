//! Integration tests for the agent's public API: end-to-end backups and restores against fake
//! coordinators that enforce the protocol and can inject faults.

mod backup;
mod command;
mod coordinators;
mod custom_source;
mod export;
mod fleet;
mod history;
mod keys;
mod local;
mod pruned;
mod restore;
mod source_config;
mod sources;
mod story;
mod tree;
mod unprivileged;
mod upload;
