//! Tests of Consul backup and restore.

mod restore;
mod safety_checks;
