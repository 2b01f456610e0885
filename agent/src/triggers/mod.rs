//! Starts backups and drills: on a schedule, at an interval, after a change, or when the
//! coordinators request one.

mod drill;
pub(crate) mod interval;
pub(crate) mod on_change;
pub(crate) mod requests;
pub(crate) mod scheduled;
