//! Fuzz target for parsing and verifying the files that `strongroom backup export` writes.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::export_file(bytes));
