//! Converts, formats and signs the content of individual API messages and records.

pub mod backup_use;
pub mod bulk_read;
pub mod drill;
pub mod record_signature;
mod verdict;
