//! Finds and opens backups on the coordinators, in a bucket or in a file.

mod bucket;
mod bucket_catalog;
pub(crate) mod open;
pub(crate) mod reader;
pub(crate) mod repository;
