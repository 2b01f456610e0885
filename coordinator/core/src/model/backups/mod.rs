//! State rows for backups, their bundles and leases, and each cluster's backup history.

pub(crate) mod backup_row;
pub(crate) mod bundles;
pub(crate) mod dropped_bundles;
pub(crate) mod history;
pub(crate) mod leases;
