//! State rows for users, certificates and keys.

pub(crate) mod authority;
pub(crate) mod cluster_limit;
pub(crate) mod enrollment;
pub(crate) mod grants;
pub(crate) mod keys;
pub(crate) mod sso;
