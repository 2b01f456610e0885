//! Explains a restore's caveats and failures, and suggests other backups.

pub(crate) mod absent;
pub(crate) mod caveats;
pub(crate) mod last_complete;
pub(crate) mod later_backups;
pub(crate) mod verdict;
