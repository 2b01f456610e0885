//! The volume guard, which delays the erasure of volumes whose PVCs were deleted.

pub(crate) mod findings;
pub(crate) mod marks;
pub(crate) mod requests;
pub(crate) mod state;
mod step;
mod task;
