//! Starts backups and drills: on a schedule, after a change, or when the coordinators request one.

mod drill;
pub(crate) mod on_change;
pub(crate) mod requests;
pub(crate) mod scheduled;
