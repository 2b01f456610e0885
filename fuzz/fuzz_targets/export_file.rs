//! Fuzz target for the export file parser.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::export_file(bytes));
