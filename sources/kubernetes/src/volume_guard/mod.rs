//! The volume guard, which delays the erasure of volumes whose PVCs were deleted.

mod findings;
pub(crate) mod marks;
pub(crate) mod requests;
mod step;
pub(crate) mod task;
