//! Fuzz target for the token parser.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::token(bytes));
