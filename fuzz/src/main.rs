//! Runs libFuzzer on the target that `FUZZ_TARGET` names. Use `fuzz/run` to build and start it.

#![no_main]

use std::sync::LazyLock;

static TARGET: LazyLock<fn(&[u8])> = LazyLock::new(select_target);

fn select_target() -> fn(&[u8]) {
    match std::env::var("FUZZ_TARGET").unwrap_or_default().as_str() {
        "access_data" => parsers::access_data,
        "archive_file" => parsers::archive_file,
        "bundle_file" => bundle_file,
        "export_file" => parsers::export_file,
        "grpc_message" => parsers::grpc_message,
        "key_text" => bundle::fuzz::key_text,
        "neuvector_file" => parsers::neuvector_file,
        "plaintext" => bundle::fuzz::plaintext,
        "policy_file" => parsers::policy_file,
        "share_file" => parsers::share_file,
        "snapshot_file" => parsers::snapshot_file,
        "state_codec" => parsers::state_codec,
        "token" => parsers::token,
        "unseal_keys" => parsers::unseal_keys,
        unknown => panic!("FUZZ_TARGET={unknown} is not a fuzz target"),
    }
}

fn bundle_file(bytes: &[u8]) {
    bundle::fuzz::file(bytes);
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| (*TARGET)(bytes));
