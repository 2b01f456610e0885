//! Fuzz target for parsing enrollment and join tokens.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::token(bytes));
