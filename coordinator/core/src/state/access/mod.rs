//! Queries on users, certificates and keys.

mod authority;
mod cluster_limits;
pub(crate) mod enrollment;
pub(crate) mod grants;
pub(crate) mod keys;
pub(crate) mod sole_admin;
mod sso;
