//! Fuzz target for parsing decrypted data.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::plaintext(bytes));
