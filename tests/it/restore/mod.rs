//! Tests of restoring files.

pub(crate) mod choices;
mod deleted;
mod errors;
mod incomplete_backup;
mod interrupted;
mod round_trip;
mod selection;
mod undo;
