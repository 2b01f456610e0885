//! Fuzz target for gRPC message decoding.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::grpc_message(bytes));
