//! Signed statements, which coordinators can verify without any secret key.

pub(crate) mod admin_admission;
pub(crate) mod drill;
pub(crate) mod key_rotation;
pub(crate) mod unchanged_backup;
