//! Tests of restoring files.

mod errors;
mod incomplete_backup;
mod interrupted;
mod round_trip;
mod selection;
mod undo;
