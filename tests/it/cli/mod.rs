//! Tests of the CLI's output, hints and shell integration.

mod dev;
mod hints;
mod lists;
mod manual_output;
mod report;
mod shells;
pub(crate) mod status;
mod terminal_tables;
pub(crate) mod warnings;
