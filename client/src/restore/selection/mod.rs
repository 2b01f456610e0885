//! Selects the items to restore, and their versions.

pub(crate) mod before_deletion;
pub(crate) mod deleted;
pub(crate) mod deletion_caveats;
pub(crate) mod history;
pub(crate) mod loss;
pub(crate) mod missing;
pub(crate) mod objects;
pub(crate) mod request;
pub(crate) mod search;
pub(crate) mod terminating;
pub(crate) mod version_backups;
