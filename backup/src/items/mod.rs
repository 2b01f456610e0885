//! Interprets the items of a backup: their content, their records and whether they are secret.

pub mod content_query;
pub mod document;
pub mod records;
pub mod secret_objects;
