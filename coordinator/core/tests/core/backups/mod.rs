//! Tests for committing backups and tracking their bundles.

pub(crate) mod bucket;
mod commit;
mod commit_headers;
pub(crate) mod inline_bundles;
mod leases;
mod replicas;
