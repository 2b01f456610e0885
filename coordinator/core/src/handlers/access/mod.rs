//! Handlers that decide who may connect, and who may decrypt which clusters.

pub(crate) mod cluster_limits;
pub(crate) mod enrollment;
pub(crate) mod grants;
pub(crate) mod sso;
