//! Tests of restoring files.

mod deleted;
mod errors;
mod incomplete_backup;
mod interrupted;
mod round_trip;
mod selection;
mod undo;
