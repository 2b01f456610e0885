//! Tests of Consul backup and restore.

mod guards;
mod restore;
