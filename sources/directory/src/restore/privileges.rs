//! Detects whether the restoring process may change file ownership, which determines the attributes
//! that it sets and compares.

/// The privileges of this process, which determine the attributes that it sets and compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProcessPrivileges {
    /// Whether the process may change file ownership.
    pub(crate) owners: bool,
}

impl ProcessPrivileges {
    pub(crate) fn of_this_process() -> Self {
        Self { owners: rustix::process::geteuid().is_root() }
    }
}
