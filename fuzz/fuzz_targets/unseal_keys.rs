//! Fuzz target for parsing Vault unseal keys.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::unseal_keys(bytes));
