//! State rows for the fleet and its coordinators.

pub(crate) mod identity;
pub(crate) mod members;
pub(crate) mod snapshots;
pub(crate) mod time;
pub(crate) mod voters;
