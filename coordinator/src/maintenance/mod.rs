//! Operations on a stopped coordinator: offline export, forced recovery and address changes.

mod export_selection;
pub mod offline;
pub mod recover;
pub mod relocate;
