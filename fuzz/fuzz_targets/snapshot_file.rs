//! Fuzz target for parsing the coordinator snapshots that `strongroom snapshot save` writes.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::snapshot_file(bytes));
