//! Tests for clusters: their registration, status, tasks and drills.

pub(crate) mod drills;
mod protection;
mod registration;
mod status;
pub(crate) mod tasks;
pub(crate) mod updates;
