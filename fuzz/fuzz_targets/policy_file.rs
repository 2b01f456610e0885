//! Fuzz target for the retention policy file parser.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::policy_file(bytes));
