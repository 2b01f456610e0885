//! Tests of restoring files.

mod errors;
mod incomplete_backup;
mod interrupted;
mod selection;
mod story;
mod undo;
