//! Fuzz target for the snapshot file parser.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::snapshot_file(bytes));
