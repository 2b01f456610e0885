//! Fuzz target for the archive file parser.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::archive_file(bytes));
