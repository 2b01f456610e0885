//! The keys that decrypt and verify backups, and the users who have access to them.

pub mod access;
pub mod external_keys;
pub mod personal_access;
pub mod pin_store;
pub mod rewrap;
