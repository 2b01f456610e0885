//! Selects the items to restore, and finds a backup that has them intact.

pub(crate) mod before_deletion;
pub(crate) mod held_backups;
mod history;
mod intact_backup;
pub(crate) mod loss;
pub(crate) mod missing;
pub(crate) mod objects;
pub(crate) mod request;
pub(crate) mod search;
pub(crate) mod terminating;
