//! Tests of Consul backup and restore.

mod acl;
mod lost;
mod restore;
mod safety_checks;
