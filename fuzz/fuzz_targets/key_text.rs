//! Fuzz target for parsing keys in text form.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::key_text(bytes));
