//! Fuzz target for the bundle file parser.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::bundle_file(bytes));
