//! The volume guard, which delays the erasure of volumes whose PVCs were deleted.

pub(crate) mod bin;
mod findings;
pub(crate) mod marks;
pub(crate) mod requests;
mod step;
pub(crate) mod task;
