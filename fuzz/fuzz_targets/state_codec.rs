//! Fuzz target for the replicated state codec.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::state_codec(bytes));
